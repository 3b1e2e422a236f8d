//! Mounts of a container.

use std::collections::{BTreeMap, BTreeSet};

use super::{LIST_MAX, Result, ValidationError, count, labels, no_zero_byte, placeholders};
use crate::{
    host_storage::{self, HostStorage},
    mount::{
        Mount, MountSource, TMPFS_OPTIONS, VolumeOptions, VolumePart, is_tmpfs_option, plain_path,
    },
    parse::QuotedInput,
    placeholder::PlaceholderValues,
    volume::{FORMER_DATA_VOLUME, SCOPE_CLUSTER, SCOPE_LABEL, SCOPES},
};

/// The kernel has to set up every mount before the container can start.
const MOUNTS_MAX: usize = 128;
const PATH_BYTES_MAX: usize = 4095;
const VOLUME_BYTES_MAX: usize = 255;
const MODE_MAX: u32 = 0o7777;
const FIELD: &str = "task.container.mounts";

pub(super) fn check(mounts: &[Mount], example: &PlaceholderValues<'_>) -> Result {
    count(FIELD, "mounts", mounts.len(), MOUNTS_MAX)?;
    let mut targets = BTreeSet::new();
    for mount in mounts {
        placeholders::check(FIELD, &mount.target)?;
        let filled = example.fill_mount(mount);
        if !is_path(&filled.target) || plain_path(&filled.target) == "/" {
            return Err(ValidationError::new(
                FIELD,
                format!(
                    "nothing can be mounted at {} in the container",
                    placeholders::shown(&mount.target, &filled.target)
                ),
                "use an absolute path without .. that is not / itself",
            ));
        }
        let target = plain_path(&mount.target);
        if targets.contains(&target) {
            return Err(ValidationError::new(
                FIELD,
                format!("two mounts have the target {}", QuotedInput(&target)),
                "give each a path of its own",
            ));
        }
        targets.insert(target);
        source(&mount.source, &filled.source)?;
    }
    Ok(())
}

/// `filled` is the source with the values of an example task.
fn source(source: &MountSource, filled: &MountSource) -> Result {
    match (source, filled) {
        (MountSource::Volume { name, options }, MountSource::Volume { name: filled, .. }) => {
            volume(name, filled)?;
            part(name, options)?;
            volume_options(options)
        }
        (MountSource::Bind { path, .. }, MountSource::Bind { path: filled, .. }) => {
            bind(path, filled)
        }
        (_, _) => tmpfs(source),
    }
}

fn volume(name: &str, filled: &str) -> Result {
    placeholders::check(FIELD, name)?;
    not_reserved(FIELD, filled)?;
    if name.is_empty() || is_volume_name(filled) {
        return Ok(());
    }
    let to_do = if filled.contains('/') {
        "use type=bind for a directory on the host"
    } else {
        "use 2 to 255 letters, digits, _, . and -, starting with a letter or digit"
    };
    Err(ValidationError::new(
        FIELD,
        format!(
            "a volume cannot be called {}",
            placeholders::shown(name, filled)
        ),
        to_do,
    ))
}

fn part(name: &str, options: &VolumeOptions) -> Result {
    let is_inside = match &options.part {
        None => return Ok(()),
        Some(VolumePart::File) => true,
        Some(VolumePart::Below(path)) => {
            is_path(&format!("/{path}")) && path.split('/').all(|name| !matches!(name, "" | "."))
        }
    };
    if is_inside && !name.is_empty() && options.is_local() {
        return Ok(());
    }
    Err(ValidationError::new(
        FIELD,
        format!(
            "this part of volume {} cannot be mounted",
            QuotedInput(name)
        ),
        "use a relative path without .. in a named volume without a driver",
    ))
}

/// Checks the labels that choose the scopes of bind mounts.
pub(super) fn scope_labels(labels: &BTreeMap<String, String>) -> Result {
    let is_scope = |key: &str| {
        key.strip_prefix(SCOPE_LABEL)
            .is_some_and(|rest| rest.starts_with("./"))
    };
    let mut scopes = labels.iter().filter(|(key, _)| is_scope(key));
    scopes.try_for_each(|(_, value)| scope("labels", value))
}

fn scope(field: &str, scope: &str) -> Result {
    if SCOPES.contains(&scope) {
        return Ok(());
    }
    Err(ValidationError::new(
        field,
        format!("{} is not a scope of a volume", QuotedInput(scope)),
        "use cluster, node or shared",
    ))
}

/// Checks the name of a volume of the cluster, which may be the path of a bind mount.
pub fn volume_or_path(name: &str) -> Result {
    if host_storage::is_path(name) && name.len() <= 2 * PATH_BYTES_MAX && !name.contains('\0') {
        return Ok(());
    }
    if name.contains('/') {
        let wrong = format!("a volume cannot be called {}", QuotedInput(name));
        return Err(ValidationError::new(
            "name",
            wrong,
            "give a bind mount by its absolute path, as `muster volume ls` shows it",
        ));
    }
    named_volume(name, &BTreeMap::new())
}

/// Checks a volume that a user creates.
pub fn named_volume(name: &str, labels: &BTreeMap<String, String>) -> Result {
    if !is_volume_name(name) {
        let to_do = "use 2 to 255 letters, digits, _, . and -, starting with a letter or digit";
        return Err(ValidationError::new(
            "name",
            format!("a volume cannot be called {}", QuotedInput(name)),
            to_do,
        ));
    }
    not_reserved("name", name)?;
    labels::check("labels", "volume", labels)
}

fn not_reserved(field: &'static str, name: &str) -> Result {
    if name != FORMER_DATA_VOLUME {
        return Ok(());
    }
    Err(ValidationError::new(
        field,
        format!("muster keeps removed data under the name {FORMER_DATA_VOLUME}"),
        "use another name; `muster volume ls --former` lists that data",
    ))
}

fn volume_options(options: &VolumeOptions) -> Result {
    if options
        .driver
        .contains(|c: char| c.is_whitespace() || c.is_control())
    {
        return Err(ValidationError::new(
            FIELD,
            format!("{} is not a volume driver", QuotedInput(&options.driver)),
            "use local, or the name of a plugin that the nodes have",
        ));
    }
    labels::check(FIELD, "volume", &options.labels)?;
    if let Some(scope) = options.labels.get(SCOPE_LABEL) {
        self::scope(FIELD, scope)?;
        let storage = HostStorage::of_options(&options.driver, &options.driver_options);
        if scope == SCOPE_CLUSTER && !options.is_local() && storage.is_none() {
            return Err(ValidationError::new(
                FIELD,
                "a volume with a driver or on a shared file system cannot be pinned",
                "remove its scope",
            ));
        }
    }
    count(
        FIELD,
        "options of a volume driver",
        options.driver_options.len(),
        LIST_MAX,
    )?;
    for (key, value) in &options.driver_options {
        no_zero_byte(FIELD, "volume option", [key.as_str(), value])?;
    }
    let values = options
        .driver_options
        .values()
        .chain(options.labels.values());
    values
        .into_iter()
        .try_for_each(|value| placeholders::check(FIELD, value))
}

fn bind(path: &str, filled: &str) -> Result {
    placeholders::check(FIELD, path)?;
    if is_path(filled) {
        return Ok(());
    }
    Err(ValidationError::new(
        FIELD,
        format!(
            "{} is not a valid path on the host",
            placeholders::shown(path, filled)
        ),
        "use an absolute path without .., or type=volume for a named volume",
    ))
}

fn tmpfs(source: &MountSource) -> Result {
    match source {
        MountSource::Tmpfs {
            mode: Some(mode), ..
        } if *mode > MODE_MAX => Err(ValidationError::new(
            FIELD,
            format!("{mode:o} is not a mode of a directory"),
            "use an octal mode such as 1777",
        )),
        MountSource::Tmpfs { size_bytes, .. }
            if *size_bytes > crate::resources::MEMORY_BYTES_MAX =>
        {
            Err(ValidationError::new(
                FIELD,
                "a tmpfs is larger than any machine's memory",
                "make it smaller",
            ))
        }
        MountSource::Tmpfs { options, .. } => {
            count(FIELD, "options of a tmpfs", options.len(), LIST_MAX)?;
            let unknown = options.iter().find(|option| !is_tmpfs_option(option));
            unknown.map_or(Ok(()), |option| {
                Err(ValidationError::new(
                    FIELD,
                    format!("{} is not an option of a tmpfs", QuotedInput(option)),
                    format!("choose from {TMPFS_OPTIONS}"),
                ))
            })
        }
        MountSource::Volume { .. } | MountSource::Bind { .. } => Ok(()),
    }
}

fn is_path(path: &str) -> bool {
    let is_inside = path.split('/').all(|part| part != "..");
    path.starts_with('/') && path.len() <= PATH_BYTES_MAX && is_inside && !path.contains('\0')
}

fn is_volume_name(name: &str) -> bool {
    let is_word = |b: u8| b.is_ascii_alphanumeric();
    (2..=VOLUME_BYTES_MAX).contains(&name.len())
        && name.bytes().next().is_some_and(is_word)
        && name
            .bytes()
            .all(|b| is_word(b) || matches!(b, b'_' | b'.' | b'-'))
}
