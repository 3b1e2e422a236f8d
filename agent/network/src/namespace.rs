//! Work in the network namespace of a container.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    net::Ipv4Addr,
    thread,
};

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

/// Returns one process of each network namespace that has one of these addresses, or a route to exactly it. This needs
/// neither the daemon nor an engine.
#[must_use]
pub fn holders(addresses: &BTreeSet<Ipv4Addr>) -> Vec<u32> {
    let mut seen: BTreeSet<_> = fs::read_link("/proc/thread-self/ns/net")
        .into_iter()
        .collect();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let found = entries.filter_map(|entry| {
        let process = entry.file_name().to_str()?.parse().ok()?;
        let namespace = fs::read_link(entry.path().join("ns/net"))
            .ok()
            .filter(|one| !seen.contains(one))?;
        let routes = fs::read_to_string(entry.path().join("net/fib_trie")).ok()?;
        seen.insert(namespace);
        let mut listed = routes
            .split_whitespace()
            .filter_map(|word| word.parse::<Ipv4Addr>().ok());
        listed
            .any(|address| addresses.contains(&address))
            .then_some(process)
    });
    found.collect()
}
