//! Removes the markers of all volumes of a cloned host, when it gives up its original's identity.
//!
//! A marker says that its data is the volume. With it, a cluster that has lost the original would continue with the
//! clone's outdated copy without a word. The files stay, and a user can still adopt them.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use super::{blocking, directory::MARKER_FILE, disk_error};
use crate::executor::{Executor, Result};

/// `host_volumes_dir` has the markers of volumes on paths and devices.
pub async fn remove_volume_markers(
    executor: &dyn Executor,
    host_volumes_dir: PathBuf,
) -> Result<()> {
    let volumes = match executor.volumes() {
        Some(store) => store.list().await?,
        None => Vec::new(),
    };
    let data: Vec<PathBuf> = volumes
        .into_iter()
        .filter_map(|volume| volume.data)
        .collect();
    let removed = blocking(move || remove_all(&data, &host_volumes_dir)).await?;
    removed.map_err(|error| disk_error(&error))
}

/// `data` has the directories of the engine's volumes. Blocks.
fn remove_all(data: &[PathBuf], host_volumes_dir: &Path) -> io::Result<()> {
    let mut markers: Vec<PathBuf> = data
        .iter()
        .map(|dir| dir.with_file_name(MARKER_FILE))
        .collect();
    if host_volumes_dir.exists() {
        for entry in fs::read_dir(host_volumes_dir)? {
            markers.push(entry?.path().join(MARKER_FILE));
        }
    }
    for marker in markers {
        if let Err(error) = fs::remove_file(&marker)
            && !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
        {
            return Err(muster_files::at(&marker)(error));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_are_removed_and_data_stays() {
        let dir = tempfile::tempdir().unwrap();
        let files = [
            "db/muster.json",
            "host/1/muster.json",
            "db/data/muster.json",
            "host/last-claim",
        ];
        let paths = files.map(|file| dir.path().join(file));
        for path in &paths {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let data = ["db/data", "unmarked/data"].map(|name| dir.path().join(name));
        remove_all(&data, &dir.path().join("host")).unwrap();
        assert_eq!(paths.map(|path| path.exists()), [false, false, true, true]);
    }
}
