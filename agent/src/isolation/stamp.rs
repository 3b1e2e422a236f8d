//! The lease as stored on disk for the guard and for the next daemon: its expiry, and the last time at
//! which this agent was awake. The file is one short line that is overwritten in place. This needs
//! neither a journal nor free space, and half a line is not a valid stamp. The file is not synced,
//! because it need not outlast the host's kernel, just like the containers.

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

use crate::volatile;

const FILE: &str = "lease";
const HEAD: &str = "muster-lease-1";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LeaseStamp {
    pub(crate) boot_id: String,
    /// Expiry of the lease, as time since boot.
    pub(crate) until: Duration,
    /// Last time at which the agent was awake, as time since boot.
    pub(crate) awake_at: Duration,
}

pub(crate) fn path(data_dir: &Path) -> PathBuf {
    data_dir.join(FILE)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl LeaseStamp {
    fn line(&self) -> String {
        format!(
            "{HEAD} {} {:020} {:020}\n",
            self.boot_id,
            millis(self.until),
            millis(self.awake_at)
        )
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.strip_suffix('\n')?.split(' ');
        let head = words.next()?;
        let boot_id = words.next()?.to_owned();
        let mut time = || words.next()?.parse().ok().map(Duration::from_millis);
        let stamp = Self {
            boot_id,
            until: time()?,
            awake_at: time()?,
        };
        (head == HEAD && words.next().is_none()).then_some(stamp)
    }

    /// Returns `None` if there is no stamp or it cannot be read.
    pub(crate) fn read(data_dir: &Path) -> Option<Self> {
        Self::parse(&volatile::read(&path(data_dir)).ok()?)
    }

    /// Blocking.
    pub(crate) fn write(&self, data_dir: &Path) -> io::Result<()> {
        volatile::write(&path(data_dir), |path| self.write_at(path))
    }

    fn write_at(&self, path: &Path) -> io::Result<()> {
        let file: File = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        file.write_all_at(self.line().as_bytes(), 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_is_read_as_written_and_half_of_it_is_none() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(LeaseStamp::read(dir.path()), None);
        let at = Duration::from_millis;
        let stamp = |until, awake_at| LeaseStamp {
            boot_id: crate::clock::boot_id(),
            until: at(until),
            awake_at: at(awake_at),
        };
        for stamp in [stamp(u64::MAX, 1), stamp(5, u64::MAX)] {
            stamp.write(dir.path()).unwrap();
            assert_eq!(LeaseStamp::read(dir.path()), Some(stamp.clone()));
            let line = stamp.line();
            (0..line.len()).for_each(|end| assert_eq!(LeaseStamp::parse(&line[..end]), None));
        }
    }
}
