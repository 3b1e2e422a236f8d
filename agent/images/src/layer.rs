//! Layers on their way into the store.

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
/// Signal of a Rust process that runs out of memory.
const ABORTED: i32 = 6;

/// Returns the names of an image's layers, lowest first.
///
/// A name stands for the layer and everything below it, because directories that the layer does not list
/// take their owner and mode from below. It also gives a layer that occurs twice two names, as
/// overlayfs requires.
pub(crate) fn names(diff_ids: &[String]) -> Vec<String> {
    let mut chain = String::new();
    let name = |id: &String| {
        chain = if chain.is_empty() {
            id.clone()
        } else {
            digest::of(format!("{chain} {id}").as_bytes())
        };
        let digits = digest::digits(&chain).unwrap_or_default();
        digits.chars().take(NAME_LENGTH).collect()
    };
    diff_ids.iter().map(name).collect()
}

/// A process that unpacks a layer. Dropping this value stops it.
#[derive(Debug)]
pub(crate) struct UnpackProcess {
    child: Child,
    dir: PathBuf,
}

/// An unpacked layer without a name.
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
        let program = &store.shared.child;
        let child = Command::new(&program.program)
            .args(&program.args)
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
        let status = status.map_err(|error| store.failure(error))?;
        let outcome = fs::read(self.dir.join(OUTCOME)).unwrap_or_default();
        match serde_json::from_slice(&outcome) {
            Ok(UnpackOutcome::Unpacked { diff_id, bytes }) => Ok(UnpackedLayer {
                dir: self.dir.clone(),
                diff_id,
                bytes,
            }),
            Ok(UnpackOutcome::Damaged(why)) => Err(ContentError::Damaged(format!(
                "one of its layers is damaged: {why}"
            ))),
            Ok(UnpackOutcome::DiskFull) => Err(store.disk_full()),
            Ok(UnpackOutcome::Failed(why)) => Err(ContentError::Host(why)),
            Err(_) => Err(without_outcome(store, status)),
        }
    }
}

fn without_outcome(store: &Store, status: ExitStatus) -> ContentError {
    if status.signal() == Some(ABORTED) {
        let wrong = "one of its layers needs too much memory to unpack";
        return ContentError::Damaged(wrong.to_owned());
    }
    let disk = rustix::fs::statvfs(store.layers());
    if disk.is_ok_and(|disk| disk.f_bavail == 0) {
        return store.disk_full();
    }
    ContentError::Host(format!("the process that unpacks a layer exited: {status}"))
}

impl UnpackedLayer {
    /// Gives the layer its name, after everything that belongs to it is on the disk. `below` are the
    /// names of the lower layers, lowest first. Blocks.
    pub(crate) fn keep(&self, store: &Store, name: &str, below: &[String]) -> io::Result<()> {
        let layers = store.layers();
        let root = self.dir.join(ROOT);
        below::complete(&self.dir, &layers, below)?;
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
