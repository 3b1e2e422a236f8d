//! Work in the network namespace of a container.

use std::{fs::File, io, thread};

use nix::sched::{CloneFlags, setns};
use tokio::sync::oneshot;

/// Runs `work` in the network namespace of a process. It may block.
pub async fn run_in<T: Send + 'static>(
    process: impl std::fmt::Display,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let namespace = File::open(format!("/proc/{process}/ns/net"))?;
    let (sender, result) = oneshot::channel();
    // The namespace belongs to the thread, which therefore must not be one of a pool.
    thread::Builder::new()
        .name("namespace".to_owned())
        .spawn(move || {
            let entered = setns(&namespace, CloneFlags::CLONE_NEWNET);
            // The caller may have given up.
            let _ = sender.send(entered.map_err(io::Error::from).and_then(|()| work()));
        })?;
    let exited = || io::Error::other("the thread in the container's network exited early");
    result.await.unwrap_or_else(|_| Err(exited()))
}
