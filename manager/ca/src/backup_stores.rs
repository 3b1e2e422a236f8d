//! The secrets of backup stores. The password opens every repository of a store and stays on the managers. A node
//! gets the key of one repository.

use muster_core::state::{BackupStore, State};
use muster_proto::v1;
use muster_types::{
    backup::{STATE_REPOSITORY, VOLUMES_DIRECTORY},
    file::{FileKind, SealedContent},
};

use super::{ClusterKey, files};

const ABOUT: &[u8] = b"muster backup store, 1";

/// Encrypts a password or the key of a repository.
pub fn seal(cluster_key: &ClusterKey, secret: &[u8]) -> Result<SealedContent, String> {
    cluster_key
        .seal(secret, ABOUT)
        .map(SealedContent::new)
        .map_err(|error| error.to_string())
}

pub fn has_password(cluster_key: &ClusterKey, store: &BackupStore, password: &str) -> bool {
    cluster_key
        .open(store.password.bytes(), ABOUT)
        .is_ok_and(|own| own == password.as_bytes())
}

/// Returns the repository of a volume or of the cluster's state. It has the password only without `key`.
pub fn repository(
    state: &State,
    cluster_key: &ClusterKey,
    store: &BackupStore,
    volume: Option<&str>,
    key: Option<&SealedContent>,
) -> Result<v1::BackupRepository, String> {
    let open = |sealed: &SealedContent| {
        cluster_key
            .open(sealed.bytes(), ABOUT)
            .map_err(|error| error.to_string())
    };
    let mut secrets = v1::StoreSecrets::default();
    match key {
        Some(key) => secrets.key = open(key)?,
        None => secrets.password = String::from_utf8_lossy(&open(&store.password)?).into_owned(),
    }
    if let Some(name) = &store.credentials {
        let file = state.file_named(FileKind::Secret, name);
        let (pin, content) = file
            .and_then(|file| Some((file.newest_pin(), file.revisions.get(&file.newest())?)))
            .ok_or_else(|| {
                format!(
                    "there is no secret {name}; create it with `muster secret create {name} FILE`"
                )
            })?;
        secrets.credentials =
            files::open(cluster_key, pin, content).map_err(|error| error.to_string())?;
    }
    Ok(v1::BackupRepository {
        url: store.place(),
        key_directory: store.key_directory.clone(),
        tries_newest_keys: false,
        path: volume.map_or_else(|| STATE_REPOSITORY.to_owned(), directory),
        secrets: Some(secrets),
        is_own: store.is_own(),
    })
}

/// Returns the directory of a volume's repository in its store. No named volume begins with the `_` of a path.
pub fn directory(volume: &str) -> String {
    /// Keeps the name below the limit of file systems.
    const CHARS_MAX: usize = 100;
    if !muster_types::host_storage::is_path(volume) {
        return format!("{VOLUMES_DIRECTORY}/{volume}");
    }
    let plain = volume
        .chars()
        .take(CHARS_MAX)
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '_' });
    let digest = ring::digest::digest(&ring::digest::SHA256, volume.as_bytes());
    let short = digest
        .as_ref()
        .first_chunk()
        .copied()
        .map_or(0, u64::from_be_bytes);
    format!(
        "{VOLUMES_DIRECTORY}/{}-{short:016x}",
        plain.into_iter().collect::<String>()
    )
}
