//! Secrets and configs: their names, their content, and their places in a container.

use std::collections::BTreeSet;

use super::{Result, ValidationError, count, labels};
use crate::{
    container::ContainerSpec,
    file::{FileKind, FileLayout, FileMount, FileSpec},
    mount::{Mount, VolumeOptions, plain_path},
    parse::QuotedInput,
    show,
};

/// Docker's limit.
const NAME_BYTES_MAX: usize = 64;
/// Maximum total size of a file's labels. The labels and the content of the largest config fit into
/// one command of the log.
const LABELS_BYTES_MAX: usize = 8 << 10;
/// Maximum number of files in one container, the same as for mounts.
const FILES_MAX: usize = 128;
const PATH_BYTES_MAX: usize = 4095;
const FIELD: &str = "task.container.files";

/// Returns the first rule that the settings of a secret or config break.
pub fn file_spec(spec: &FileSpec) -> Result {
    let FileSpec {
        kind,
        name,
        labels,
        has_placeholders: _,
    } = spec;
    let is_end = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = name.as_bytes();
    let is_inner = |b: &u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    if bytes.len() > NAME_BYTES_MAX
        || !bytes.iter().all(is_inner)
        || !is_end(bytes.first())
        || !is_end(bytes.last())
    {
        return Err(ValidationError::new(
            "name",
            format!("a {kind} cannot be called {}", QuotedInput(name)),
            format!(
                "use up to {NAME_BYTES_MAX} letters, digits, -, _ and dots, with a letter or digit at each end"
            ),
        ));
    }
    labels::check("labels", &kind.to_string(), labels)?;
    let size: usize = labels
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    if size > LABELS_BYTES_MAX {
        return Err(ValidationError::new(
            "labels",
            format!(
                "the labels of {kind} {name} take {}",
                show::bytes(size as u64)
            ),
            format!("keep them to {}", show::bytes(LABELS_BYTES_MAX as u64)),
        ));
    }
    Ok(())
}

/// Checks the size of a file's content.
pub fn file_content(kind: FileKind, name: &str, bytes: usize) -> Result {
    let max = kind.bytes_max();
    if bytes == 0 {
        return Err(ValidationError::new(
            "content",
            format!("the content of {kind} {name} is empty"),
            "name a file with content, or - for standard input",
        ));
    }
    if bytes > max {
        return Err(ValidationError::new(
            "content",
            format!(
                "the content of {kind} {name} is larger than {}",
                show::bytes(max as u64)
            ),
            "store large files in a volume or in the image",
        ));
    }
    Ok(())
}

pub(super) fn check_mounts(container: &ContainerSpec) -> Result {
    let files = &container.files;
    count(FIELD, "secrets and configs", files.len(), FILES_MAX)?;
    let mut taken: BTreeSet<String> = container
        .mounts
        .iter()
        .map(|mount| plain_path(&mount.target))
        .collect();
    for (place, file) in files.iter().enumerate() {
        let kind = file.kind;
        let name = &file.name;
        let path = file.path();
        if name.is_empty() {
            return Err(ValidationError::new(
                FIELD,
                format!("a {kind} has no name"),
                format!("name one that `muster {kind} ls` lists"),
            ));
        }
        let is_inside = path.split('/').all(|part| part != "..");
        let is_file = !file.target.is_empty() && !file.target.ends_with('/') && path != "/";
        if !is_inside || !is_file || path.len() > PATH_BYTES_MAX || path.contains('\0') {
            return Err(ValidationError::new(
                FIELD,
                format!(
                    "{kind} {} cannot be mounted at {}",
                    QuotedInput(name),
                    QuotedInput(&file.target)
                ),
                "use the path of a file without ..",
            ));
        }
        if file.mode > 0o777 {
            return Err(ValidationError::new(
                FIELD,
                format!(
                    "{:o} is not a mode of {kind} {}",
                    file.mode,
                    QuotedInput(name)
                ),
                "use an octal mode such as 0440",
            ));
        }
        if file.layout == FileLayout::Seed {
            check_seed(container, file)?;
            continue;
        }
        let is_further_part = file.layout == FileLayout::Tree
            && files[..place]
                .last()
                .is_some_and(|last| (last.layout, &last.target) == (file.layout, &file.target));
        if !is_further_part && !taken.insert(path.clone()) {
            return Err(ValidationError::new(
                FIELD,
                format!("two files or mounts have the target {}", QuotedInput(&path)),
                "give each a path of its own, like source=db,target=other",
            ));
        }
    }
    Ok(())
}

fn check_seed(container: &ContainerSpec, file: &FileMount) -> Result {
    let is_volume = |mount: &Mount| {
        mount.is_at(&file.target)
            && mount.data_source().is_some()
            && mount.volume_options().is_some_and(VolumeOptions::is_local)
    };
    if container.mounts.iter().any(is_volume) {
        return Ok(());
    }
    Err(ValidationError::new(
        FIELD,
        format!(
            "{} {} has files for a volume at {}, and there is none",
            file.kind,
            file.name,
            QuotedInput(&file.target)
        ),
        format!("remove the {} together with the mount", file.kind),
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::mount::MountSource;

    fn named(name: &str) -> FileSpec {
        FileSpec {
            has_placeholders: false,
            kind: FileKind::Secret,
            name: name.to_owned(),
            labels: BTreeMap::new(),
        }
    }

    #[test]
    fn names_are_dockers() {
        for name in ["a", "db_password", "site.conf-2", &"a".repeat(64)] {
            assert_eq!(file_spec(&named(name)), Ok(()), "{name}");
        }
        for name in ["", "-a", "a.", "a b", "a/b", "é", &"a".repeat(65)] {
            assert!(file_spec(&named(name)).is_err(), "{name}");
        }
        let mut labelled = named("a");
        for number in 0..3 {
            labelled
                .labels
                .insert(number.to_string(), "x".repeat(4 << 10));
        }
        assert!(file_spec(&labelled).is_err());
    }

    #[test]
    fn content_has_a_size_for_each_kind() {
        let rejected = |kind, bytes| {
            file_content(kind, "db", bytes)
                .expect_err("it breaks a rule")
                .text
        };
        assert_eq!(file_content(FileKind::Secret, "db", 500 << 10), Ok(()));
        assert_eq!(file_content(FileKind::Config, "db", 1000 << 10), Ok(()));
        expect_test::expect![[r#"
            the content of secret db is empty; name a file with content, or - for standard input
            the content of secret db is larger than 500KiB; store large files in a volume or in the image
            the content of config db is larger than 1000KiB; store large files in a volume or in the image"#]]
        .assert_eq(
            &[
                rejected(FileKind::Secret, 0),
                rejected(FileKind::Secret, 512_001),
                rejected(FileKind::Config, 1_024_001)
            ].join("\n")
        );
    }

    #[test]
    fn each_file_has_a_path_of_its_own() {
        let said = |files: &[(&str, &str)]| {
            let mut container = ContainerSpec::new("app:1");
            container.mounts.push(Mount {
                source: MountSource::volume("data"),
                target: "/data/".into(),
                read_only: false,
            });
            let mount = |(name, target): &(&str, &str)| FileMount {
                target: (*target).to_owned(),
                ..FileMount::new(FileKind::Secret, *name)
            };
            container.files = files.iter().map(mount).collect();
            check_mounts(&container).map_or_else(|error| error.text, |()| "fine".to_owned())
        };
        let cases = [
            said(&[("a", "a"), ("a", "b"), ("b", "/data/a")]),
            said(&[("a", "x"), ("b", "/run/secrets/x")]),
            said(&[("a", "/data")]),
            said(&[("a", "../a")]),
            said(&[("a", "/a/")]),
            said(&[("", "a")]),
        ];
        expect_test::expect![[r#"
            fine
            two files or mounts have the target "/run/secrets/x"; give each a path of its own, like source=db,target=other
            two files or mounts have the target "/data"; give each a path of its own, like source=db,target=other
            secret "a" cannot be mounted at "../a"; use the path of a file without ..
            secret "a" cannot be mounted at "/a/"; use the path of a file without ..
            a secret has no name; name one that `muster secret ls` lists"#]]
        .assert_eq(&cases.join("\n"));
    }
}
