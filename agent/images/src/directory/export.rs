//! Writes a directory as a tar archive. A container may change the directory meanwhile, so no link in it is
//! followed, and each entry is read through the descriptor that was examined.

use std::{
    collections::{HashMap, hash_map::Entry},
    ffi::OsStr,
    fs::{self, File, Metadata},
    io::{self, ErrorKind, Read, Write},
    os::{
        fd::AsRawFd,
        unix::{
            ffi::OsStrExt,
            fs::{FileTypeExt, MetadataExt},
        },
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FileType, Mode, OFlags, getxattr, listxattr, major, minor, readlinkat},
    io::Errno,
};
use tar::{Builder, EntryType, Header};

use super::SELINUX_LABEL;
use crate::process::tree::{OPAQUE, OPAQUE_ATTRIBUTE, WHITEOUT};

/// Maximum depth of directories. Each level keeps a descriptor open.
const DEPTH_MAX: usize = 512;

/// The kernel's limit for one extended attribute, and for the list of their names.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// Length of the fields for a path and for the target of a link in a header.
const NAME_BYTES: usize = 100;

/// Writes the archive. After an error it has no end marker, so nobody takes it for complete. Entries of the directory
/// itself are left out if their names begin with one of `left_out`. Blocks.
pub fn export(directory: &Path, left_out: &'static [&str], output: impl Write) -> io::Result<()> {
    Archive::write_all(directory, left_out, false, output)
}

/// Writes a directory for overlayfs as a layer, in which names mark the files that it hides.
pub(crate) fn export_layer(directory: &Path, output: impl Write) -> io::Result<()> {
    Archive::write_all(directory, &[], true, output)
}

struct Archive<W> {
    output: W,
    left_out: &'static [&'static str],
    is_layer: bool,
    /// The first path of each file with several names, by device and inode.
    links: HashMap<(u64, u64), PathBuf>,
    buffer: Vec<u8>,
}

impl<W: Write> Archive<W> {
    fn write_all(
        directory: &Path,
        left_out: &'static [&str],
        is_layer: bool,
        output: W,
    ) -> io::Result<()> {
        let mut archive = Self {
            output,
            left_out,
            is_layer,
            links: HashMap::new(),
            buffer: vec![0; ATTRIBUTE_BYTES_MAX],
        };
        archive.add(&File::open(directory)?, Path::new("."), 0)?;
        Builder::new(archive.output).into_inner()?.flush()
    }

    fn add(&mut self, file: &File, path: &Path, depth: usize) -> io::Result<()> {
        let opened = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        let at = |error: io::Error| {
            io::Error::new(error.kind(), format!("{:?}: {error}", path.as_os_str()))
        };
        let found = file.metadata().map_err(at)?;
        // A layer has no other devices than whiteouts.
        if self.is_layer && found.file_type().is_char_device() {
            let name = [WHITEOUT, path.file_name().unwrap_or_default().as_bytes()].concat();
            return self.mark(&path.with_file_name(OsStr::from_bytes(&name)), &found);
        }
        self.entry(file, &opened, &found, path).map_err(at)?;
        if !found.is_dir() {
            return Ok(());
        }
        if self.is_layer && getxattr(&opened, OPAQUE_ATTRIBUTE, &mut self.buffer[..]).is_ok() {
            self.mark(&path.join(OsStr::from_bytes(OPAQUE)), &found)?;
        }
        if depth == DEPTH_MAX {
            return Err(io::Error::other(format!(
                "it has more than {DEPTH_MAX} levels of directories"
            )));
        }
        let names = fs::read_dir(&opened)
            .map_err(at)?
            .map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>().map_err(at)?;
        let left_out = if depth == 0 { self.left_out } else { &[] };
        names.retain(|name| {
            !left_out
                .iter()
                .any(|start| name.as_bytes().starts_with(start.as_bytes()))
        });
        names.sort_unstable();
        for name in names {
            match rustix::fs::openat(
                file,
                &name,
                OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC,
                Mode::empty(),
            ) {
                Ok(child) => self.add(&child.into(), &path.join(name), depth + 1)?,
                Err(Errno::NOENT) => {}
                Err(error) => return Err(at(error.into())),
            }
        }
        Ok(())
    }

    /// Adds an empty file.
    fn mark(&mut self, path: &Path, found: &Metadata) -> io::Result<()> {
        let mut builder = Builder::new(Vec::new());
        let mut header = Header::new_gnu();
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(u64::try_from(found.mtime()).unwrap_or_default());
        header.set_size(0);
        builder.append_data(&mut header, path, io::empty())?;
        // The builder's own end marker stays out.
        self.output.write_all(builder.get_ref())
    }

    fn entry(
        &mut self,
        file: &File,
        opened: &Path,
        found: &Metadata,
        path: &Path,
    ) -> io::Result<()> {
        let (mut kind, mut link) = match FileType::from_raw_mode(found.mode()) {
            FileType::RegularFile => (EntryType::Regular, Vec::new()),
            FileType::Directory => (EntryType::Directory, Vec::new()),
            FileType::Symlink => (
                EntryType::Symlink,
                readlinkat(file, "", Vec::new())?.into_bytes(),
            ),
            FileType::Fifo => (EntryType::Fifo, Vec::new()),
            FileType::CharacterDevice => (EntryType::Char, Vec::new()),
            FileType::BlockDevice => (EntryType::Block, Vec::new()),
            // The format has no sockets, and their applications create them again.
            FileType::Socket | FileType::Unknown => return Ok(()),
        };
        if found.nlink() > 1 && !found.is_dir() {
            match self.links.entry((found.dev(), found.ino())) {
                Entry::Occupied(first) => {
                    (kind, link) = (EntryType::Link, first.get().as_os_str().as_bytes().to_vec())
                }
                Entry::Vacant(first) => _ = first.insert(path.to_owned()),
            }
        }
        let mut name = path.as_os_str().as_bytes().to_vec();
        name.extend(found.is_dir().then_some(b'/'));

        let mut records = Vec::new();
        let mut header = header(kind, found)?;
        let fields = header.as_old_mut();
        for (key, value, field) in [
            (&b"path"[..], &name, &mut fields.name),
            (b"linkpath", &link, &mut fields.linkname),
        ] {
            let length = value.len().min(NAME_BYTES);
            field[..length].copy_from_slice(&value[..length]);
            if value.len() > NAME_BYTES {
                record(&mut records, key, value);
            }
        }
        if found.mtime_nsec() != 0 || found.mtime() < 0 {
            record(
                &mut records,
                b"mtime",
                format!("{}.{:09}", found.mtime(), found.mtime_nsec()).as_bytes(),
            );
        }
        self.attributes(opened, &mut records)?;
        if !records.is_empty() {
            let mut extension = Header::new_ustar();
            extension.set_entry_type(EntryType::XHeader);
            extension.set_path("PaxHeader")?;
            extension.set_mode(0o644);
            self.write(extension, records.len() as u64, &mut records.as_slice())?;
        }
        if kind != EntryType::Regular {
            return self.write(header, 0, &mut io::empty());
        }
        // A file that shrinks meanwhile is filled up with zeros, as GNU tar does.
        let mut content = File::open(opened)?.chain(io::repeat(0)).take(found.len());
        self.write(header, found.len(), &mut content)
    }

    fn attributes(&mut self, opened: &Path, records: &mut Vec<u8>) -> io::Result<()> {
        let names = match listxattr(opened, &mut self.buffer[..]) {
            Ok(length) => self.buffer[..length].to_vec(),
            Err(Errno::NOTSUP) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        let is_layer = self.is_layer;
        for name in names
            .split(|byte| *byte == 0)
            .filter(|name| !name.is_empty() && *name != SELINUX_LABEL)
            .filter(|name| !is_layer || !name.starts_with(b"trusted."))
        {
            match getxattr(opened, name, &mut self.buffer[..]) {
                Ok(length) => record(
                    records,
                    &[b"SCHILY.xattr.", name].concat(),
                    &self.buffer[..length],
                ),
                Err(Errno::NODATA) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn write(&mut self, mut header: Header, size: u64, content: &mut dyn Read) -> io::Result<()> {
        header.set_size(size);
        header.set_cksum();
        self.output.write_all(header.as_bytes())?;
        loop {
            match content.read(&mut self.buffer) {
                Ok(0) => break,
                Ok(length) => self.output.write_all(&self.buffer[..length])?,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        let padding =
            usize::try_from(size.next_multiple_of(512) - size).expect("less than a block");
        self.output.write_all(&[0; 512][..padding])
    }
}

fn header(kind: EntryType, found: &Metadata) -> io::Result<Header> {
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_mode(found.mode() & 0o7777);
    header.set_uid(found.uid().into());
    header.set_gid(found.gid().into());
    header.set_mtime(u64::try_from(found.mtime()).unwrap_or_default());
    header.set_device_major(major(found.rdev()))?;
    header.set_device_minor(minor(found.rdev()))?;
    Ok(header)
}

/// Adds `LENGTH KEY=VALUE\n`. The length includes its own digits.
fn record(records: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let rest = key.len() + value.len() + 3;
    let digits = |number: usize| number.to_string().len();
    let length = rest + digits(rest + digits(rest));
    records.extend([format!("{length} ").as_bytes(), key, b"=", value, b"\n"].concat());
}
