//! Secrets and configs, and the references of containers to them.

use muster_types::file::{FileKind, FileMount, FileSpec};
use serde_json::{Value, json};

use crate::{
    ObjectIds,
    container::ContainerSpec,
    field::{SpecError, malformed, unsupported},
    object::{Empty, objects},
};

/// The only driver for placeholders in the content.
pub const GOLANG: &str = "golang";

objects! {
    SecretReference {
        file: Option<FileTarget>,
        #[serde(rename = "SecretID")]
        id: String,
        #[serde(rename = "SecretName")]
        name: String,
    }

    ConfigReference {
        file: Option<FileTarget>,
        /// There for configs that Windows reads. The reference then has no file.
        runtime: Option<Empty>,
        #[serde(rename = "ConfigID")]
        id: String,
        #[serde(rename = "ConfigName")]
        name: String,
    }

    FileTarget {} [
        name: String,
        #[serde(rename = "UID")]
        uid: String,
        #[serde(rename = "GID")]
        gid: String,
        mode: u32,
    ]
}

/// Converts the spec of a secret or config. `data` is its content in base 64.
#[must_use]
pub fn write_spec(spec: &FileSpec, data: Option<String>) -> Value {
    let mut written = json!({"Name": spec.name, "Labels": spec.labels});
    if let Some(data) = data {
        written["Data"] = data.into();
    }
    if spec.has_placeholders {
        written["Templating"] = json!({"Name": GOLANG});
    }
    written
}

pub(crate) fn write_secrets(files: &[FileMount], ids: &dyn ObjectIds) -> Vec<SecretReference> {
    let secrets = files.iter().filter(|file| file.kind == FileKind::Secret);
    let secrets = secrets.map(|file| SecretReference {
        file: Some(file_target(file)),
        id: ids.file(file),
        name: file.name.clone(),
    });
    secrets.collect()
}

pub(crate) fn write_configs(files: &[FileMount], ids: &dyn ObjectIds) -> Vec<ConfigReference> {
    let configs = files.iter().filter(|file| file.kind == FileKind::Config);
    let configs = configs.map(|file| ConfigReference {
        file: Some(file_target(file)),
        runtime: None,
        id: ids.file(file),
        name: file.name.clone(),
    });
    configs.collect()
}

fn file_target(file: &FileMount) -> FileTarget {
    FileTarget {
        name: file.target.clone(),
        uid: file.uid.to_string(),
        gid: file.gid.to_string(),
        mode: file.mode,
    }
}

pub(crate) fn read(written: &ContainerSpec) -> Result<Vec<FileMount>, SpecError> {
    let secrets = written
        .secrets
        .iter()
        .map(|one| (FileKind::Secret, &one.name, &one.file));
    if written
        .configs
        .iter()
        .any(|config| config.runtime.is_some())
    {
        return Err(unsupported(
            "configs for the runtime",
            "mount the config as a file, and leave credential specs of Windows out",
        ));
    }
    let configs = written
        .configs
        .iter()
        .map(|one| (FileKind::Config, &one.name, &one.file));
    let mounts = secrets.chain(configs).map(|(kind, name, target)| {
        if name.is_empty() {
            return Err(malformed(format!(
                "a {kind} of the service has no name; write its name and its id"
            )));
        }
        let mut mount = FileMount::new(kind, name.clone());
        if let Some(target) = target {
            let number = |name: &str, text: &str| match text {
                "" => Ok(0),
                text => text.parse().map_err(|_| {
                    malformed(format!(
                        "invalid {name} {text:?} of {kind} {}; write a number",
                        mount.name
                    ))
                }),
            };
            mount.uid = number("UID", &target.uid)?;
            mount.gid = number("GID", &target.gid)?;
            if !target.name.is_empty() {
                mount.target.clone_from(&target.name);
            }
            mount.mode = target.mode & FileMount::PERMISSIONS;
        }
        Ok(mount)
    });
    mounts.collect()
}
