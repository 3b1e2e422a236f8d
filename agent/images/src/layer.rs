//! Names layers, runs the process that unpacks one, and moves the result into the store.
//!
//! Pulls and loads unpack a layer in a scratch directory with an [`UnpackProcess`], verify its digest, and then call
//! [`UnpackedLayer::commit`]. A layer appears in the store by one rename, after it was synced to the disk, so the
//! store never has a partial layer.

mod below;

use std::{
    fs::{self, File},
    io::{self, ErrorKind},
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
};

use tokio::{
    io::AsyncWriteExt,
    process::{Child, Command},
};

use crate::{
    digest,
    error::ContentError,
    process::{OUTCOME, ROOT, UnpackOutcome},
    store::Store,
};

/// Length of a layer's name. The names of all layers of an image must fit into the 4 KiB that mount
/// options may have.
const NAME_LENGTH: usize = 24;
/// The signal that stops a Rust process when an allocation fails.
const SIGABRT: i32 = 6;

/// Returns the names of an image's layers, base layer first. A name is the beginning of the layer's OCI chain id.
///
/// A name stands for the layer and everything below it, because directories that the layer does not list
/// take their owner and mode from below. It also gives a layer that occurs twice two names, as
/// overlayfs requires.
pub(crate) fn names(diff_ids: &[String]) -> Vec<String> {
    let mut names = Vec::new();
    let mut chain_id = String::new();
    for diff_id in diff_ids {
        chain_id = if chain_id.is_empty() {
            diff_id.clone()
        } else {
            digest::of(format!("{chain_id} {diff_id}").as_bytes())
        };
        let digits = digest::digits(&chain_id).unwrap_or_default();
        names.push(digits.chars().take(NAME_LENGTH).collect());
    }
    names
}

/// A process that unpacks a layer. Dropping this value stops it.
#[derive(Debug)]
pub(crate) struct UnpackProcess {
    child: Child,
    dir: PathBuf,
}

/// A layer that was unpacked, and is not in the store yet.
#[derive(Debug)]
pub(crate) struct UnpackedLayer {
    dir: PathBuf,
    pub(crate) diff_id: String,
    bytes: u64,
}

impl UnpackProcess {
    /// Starts a process in a new directory. If `input` goes on after the layer, `size` is the layer's
    /// size.
    pub(crate) fn start(
        store: &Store,
        dir: PathBuf,
        input: Stdio,
        size: Option<u64>,
    ) -> io::Result<Self> {
        fs::create_dir(&dir)?;
        fs::create_dir(dir.join(ROOT))?;
        let command = &store.shared.unpack_command;
        let child = Command::new(&command.program)
            .args(&command.args)
            .arg(&dir)
            .args(size.map(|size| size.to_string()))
            .stdin(input)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self { child, dir })
    }

    /// Passes on a part of the layer. An error usually means that the process has exited, and
    /// [`Self::finish`] returns the reason.
    pub(crate) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match &mut self.child.stdin {
            Some(input) => input.write_all(bytes).await,
            None => Err(ErrorKind::BrokenPipe.into()),
        }
    }

    /// Waits for the process to exit.
    pub(crate) async fn finish(&mut self, store: &Store) -> Result<UnpackedLayer, ContentError> {
        drop(self.child.stdin.take());
        let status = self.child.wait().await;
        let status = status.map_err(|error| store.content_error(error))?;
        let outcome = fs::read(self.dir.join(OUTCOME)).unwrap_or_default();
        match serde_json::from_slice(&outcome) {
            Ok(UnpackOutcome::Unpacked { diff_id, bytes }) => Ok(UnpackedLayer {
                dir: self.dir.clone(),
                diff_id,
                bytes,
            }),
            Ok(UnpackOutcome::Damaged(reason)) => Err(ContentError::Damaged(format!(
                "one of its layers is damaged: {reason}"
            ))),
            Ok(UnpackOutcome::DiskFull) => Err(store.disk_full()),
            Ok(UnpackOutcome::Failed(reason)) => Err(ContentError::Host(reason)),
            Err(_) => Err(explain_missing_outcome(store, status)),
        }
    }
}

/// Returns the error for a process that has exited without writing its outcome.
fn explain_missing_outcome(store: &Store, status: ExitStatus) -> ContentError {
    if status.signal() == Some(SIGABRT) {
        let reason = "one of its layers needs too much memory to unpack";
        return ContentError::Damaged(reason.to_owned());
    }
    let disk = rustix::fs::statvfs(store.layers());
    if disk.is_ok_and(|disk| disk.f_bavail == 0) {
        return store.disk_full();
    }
    ContentError::Host(format!("the process that unpacks a layer exited: {status}"))
}

impl UnpackedLayer {
    /// Moves the layer into the store under `name`, after all of its content is on the disk. `lower_names` are the
    /// names of the layers below it, base layer first, which must be in the store. Blocks.
    pub(crate) fn commit(
        &self,
        store: &Store,
        name: &str,
        lower_names: &[String],
    ) -> io::Result<()> {
        let layers = store.layers();
        let root = self.dir.join(ROOT);
        below::complete(&self.dir, &layers, lower_names)?;
        rustix::fs::syncfs(File::open(&root)?)?;
        fs::write(size_file(&layers, name), self.bytes.to_string())?;
        match fs::rename(&root, layers.join(name)) {
            // Another process was faster.
            Err(_) if store.has_layer(name) => Ok(()),
            result => result,
        }
    }
}

/// Returns the file with the size of a layer's content. The size is only shown, so the file may be
/// missing.
pub(crate) fn size_file(layers: &Path, name: &str) -> PathBuf {
    layers.join(format!("{name}.size"))
}
