//! What really runs on a machine, read from its `/proc`.

use std::{
    fs,
    path::{Path, PathBuf},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProcessKind {
    Daemon,
    Network,
    Ingress,
    Guard,
    Shim,
    Volume,
    DockerEngine,
    /// The main process of a container.
    Task,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// The id in the machine's namespace.
    pub pid: u32,
    pub kind: ProcessKind,
    /// `SERVICE@VERSION` for a task, and otherwise the name of the process.
    pub name: String,
    pub dir: PathBuf,
}

impl Process {
    pub fn is_of(&self, service: &str) -> bool {
        self.name
            .split_once('@')
            .is_some_and(|(name, _)| name == service)
    }

    /// Returns the anonymous memory in MiB and the number of descriptors.
    pub fn usage(&self) -> Option<(f64, f64)> {
        let memory = mebibytes(&self.dir, "RssAnon:")?;
        Some((
            memory,
            fs::read_dir(self.dir.join("fd")).ok()?.count() as f64,
        ))
    }
}

/// Returns a size from the status of the process with this directory.
pub fn mebibytes(dir: &Path, field: &str) -> Option<f64> {
    let status = fs::read_to_string(dir.join("status")).ok()?;
    let kibibytes: f64 = status
        .split_once(field)?
        .1
        .split_whitespace()
        .next()?
        .parse()
        .ok()?;
    Some(kibibytes / 1024.0)
}

pub(super) fn list(proc: &Path) -> Vec<Process> {
    let entries = fs::read_dir(proc).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| read(entry.file_name().to_str()?.parse().ok()?, entry.path()))
        .collect()
}

fn read(pid: u32, dir: PathBuf) -> Option<Process> {
    let name = fs::read_to_string(dir.join("comm")).ok()?;
    // A zombie has no command line.
    let line = fs::read_to_string(dir.join("cmdline"))
        .ok()
        .filter(|line| !line.is_empty())?;
    let mut name = name.trim_end();
    let kind = match (name, line.split('\0').nth(1)) {
        ("muster", Some("daemon")) => ProcessKind::Daemon,
        (_, Some("volume-process")) => ProcessKind::Volume,
        (_, Some("network-process")) => ProcessKind::Network,
        (_, Some("ingress-process")) => ProcessKind::Ingress,
        (_, Some("guard")) => ProcessKind::Guard,
        ("muster-shim", _) => ProcessKind::Shim,
        ("dockerd", _) => ProcessKind::DockerEngine,
        // The image of the chaos runs names the configuration file after the service and the version.
        ("nginx" | "redis-server" | "httpd", _) => {
            name = line.split_once("/tmp/")?.1.split_once(".conf")?.0;
            ProcessKind::Task
        }
        _ => return None,
    };
    Some(Process {
        pid,
        kind,
        name: name.to_owned(),
        dir,
    })
}
