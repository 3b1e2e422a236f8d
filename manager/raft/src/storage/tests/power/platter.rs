//! A disk that is only certain to have what was synced.

use std::{cell::RefCell, io, os::unix::fs::MetadataExt, rc::Rc};

use rand::{Rng, rngs::StdRng};

use super::super::*;

const SECTOR_BYTES: usize = 512;

pub(super) type Files = BTreeMap<PathBuf, Vec<u8>>;
type Inode = u64;

/// The log's directory at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct DiskImage {
    /// Names that the disk is certain to have: those at the last sync of the directory.
    names: BTreeMap<PathBuf, Inode>,
    /// Contents that the disk is certain to have: those of each file at its own last sync.
    bytes: BTreeMap<Inode, Vec<u8>>,
    now: BTreeMap<PathBuf, (Inode, Vec<u8>)>,
}

/// Tracks what the journal's real syncs leave on the disk.
#[derive(Debug, Default)]
pub(super) struct SyncTracker {
    sure: DiskImage,
    /// The directory before each sync, until the test takes these moments.
    pub(super) moments: Vec<DiskImage>,
    /// Number of syncs that succeed before one fails.
    pub(super) good: Option<usize>,
    /// Files whose sync has failed. Their unwritten data stays unwritten, whatever a later sync
    /// reports.
    failed: Vec<Inode>,
    /// Keeps all files open so that no other file gets the inode number of one that was seen.
    open: BTreeMap<Inode, fs::File>,
}

pub(super) type SharedTracker = Rc<RefCell<SyncTracker>>;

fn read_log(log: &Path) -> BTreeMap<PathBuf, (Inode, Vec<u8>)> {
    let Ok(entries) = fs::read_dir(log) else {
        return BTreeMap::new();
    };
    let paths = entries.map(|entry| entry.unwrap().path());
    paths
        .map(|path| {
            (
                path.clone(),
                (fs::metadata(&path).unwrap().ino(), fs::read(&path).unwrap()),
            )
        })
        .collect()
}

impl SyncTracker {
    /// Watches a directory whose contents are on the disk. Every later sync is recorded.
    pub(super) fn of(dir: &TestDir) -> SharedTracker {
        let log = dir.path().join("log");
        let now = read_log(&log);
        let names = now
            .iter()
            .map(|(path, (inode, _))| (path.clone(), *inode))
            .collect();
        let bytes = now.into_values().collect();
        let sure = DiskImage {
            names,
            bytes,
            now: BTreeMap::new(),
        };
        let platter = Rc::new(RefCell::new(Self {
            sure,
            ..Self::default()
        }));
        let watched = platter.clone();
        watch(move |sync| watched.borrow_mut().before(sync, &log));
        platter
    }

    pub(super) fn moment(&self, log: &Path) -> DiskImage {
        DiskImage {
            now: read_log(log),
            ..self.sure.clone()
        }
    }

    fn before(&mut self, sync: &Sync<'_>, log: &Path) -> io::Result<()> {
        let moment = self.moment(log);
        for (path, (inode, _)) in &moment.now {
            self.open
                .entry(*inode)
                .or_insert_with(|| fs::File::open(path).unwrap());
        }
        let fails = self.good == Some(0);
        self.good = self.good.and_then(|good| good.checked_sub(1));
        match sync {
            Sync::File(file) => {
                let about = file.metadata().unwrap();
                if moment.now.values().all(|(inode, _)| *inode != about.ino()) {
                    return Ok(());
                }
                if fails {
                    self.failed.push(about.ino());
                }
                let mut bytes = vec![0; usize::try_from(about.len()).unwrap()];
                file.read_exact_at(&mut bytes, 0).unwrap();
                if !self.failed.contains(&about.ino()) {
                    self.sure.bytes.insert(about.ino(), bytes);
                }
            }
            Sync::Dir(dir) if *dir == log && !fails => {
                self.sure.names = moment
                    .now
                    .iter()
                    .map(|(path, (inode, _))| (path.clone(), *inode))
                    .collect();
                let kept: Vec<Inode> = moment.now.values().map(|(inode, _)| *inode).collect();
                self.sure.bytes.retain(|inode, _| kept.contains(inode));
            }
            Sync::Dir(_) => {}
        }
        self.moments.push(moment);
        if fails {
            Err(io::Error::other("input/output error"))
        } else {
            Ok(())
        }
    }
}

impl DiskImage {
    /// Returns a possible result of a power loss. Anything that is not certain may be there or not:
    /// parts of files, names, and files that were removed.
    pub(super) fn torn(&self, random: &mut StdRng) -> Files {
        let mut left = Files::new();
        let none = Vec::new();
        let sure = |inode: &Inode| self.bytes.get(inode).unwrap_or(&none);
        for name in self.names.keys().chain(self.now.keys()) {
            let before = self.names.get(name);
            let after = self.now.get(name);
            let replaced = before != after.map(|(inode, _)| inode);
            if let Some(inode) = before.filter(|_| replaced)
                && (after.is_some() || random.random_bool(0.5))
            {
                left.insert(name.clone(), sure(inode).clone());
            }
            if let Some((inode, bytes)) = after
                && (!replaced || random.random_bool(0.5))
            {
                left.insert(name.clone(), torn_file(sure(inode), bytes, random));
            }
        }
        left
    }
}

fn torn_file(before: &[u8], after: &[u8], random: &mut StdRng) -> Vec<u8> {
    let length = if random.random_bool(0.3) {
        before.len()
    } else {
        after.len()
    };
    let share = [0.05, 0.5, 0.95][random.random_range(0..3)];
    let run = [1, 8, 128][random.random_range(0..3)];
    let mut left = before.to_vec();
    left.resize(length, 0);
    let mut kept = true;
    for (sector, place) in (0..length).step_by(SECTOR_BYTES).enumerate() {
        if sector % run == 0 {
            kept = random.random_bool(share);
        }
        if kept {
            let end = (place + SECTOR_BYTES).min(length).min(after.len());
            // The file may have been cut there.
            left.iter_mut()
                .zip(after)
                .take(end)
                .skip(place)
                .for_each(|(left, after)| *left = *after);
        }
    }
    left
}
