//! Writes a directory as a tar archive. A container may change the directory meanwhile.

use std::{
    ffi::OsStr,
    fs::File,
    io::{self, ErrorKind, Read, Write},
    os::unix::ffi::OsStrExt,
    path::Path,
};

use muster_files::{FileMetadata, WalkStep, WalkedEntry, walk};
use rustix::fs::{FileType, major, minor};
use tar::{Builder, EntryType, Header};

use crate::process::tree::{OPAQUE, OPAQUE_ATTRIBUTE, WHITEOUT};

const BUFFER_BYTES: usize = 64 << 10;

/// Length of the fields for a path and for the target of a link in a header.
const NAME_BYTES: usize = 100;

/// Writes the archive. After an error it has no end marker, so nobody takes it for complete. Entries of the directory
/// itself are left out if their names begin with one of `left_out`. Blocks.
pub fn export(directory: &Path, left_out: &[&str], output: impl Write) -> io::Result<()> {
    Archive::write_all(&File::open(directory)?, left_out, Purpose::Volume, output)
}

/// As [`export`], for the handle of a directory or of a single file. It fails if a file shrinks meanwhile.
pub fn export_handle(root: &File, output: impl Write) -> io::Result<()> {
    Archive::write_all(root, &[], Purpose::Copy, output)
}

/// Writes a directory for overlayfs as a layer, in which names mark the files that it hides.
pub(crate) fn export_layer(directory: &Path, output: impl Write) -> io::Result<()> {
    Archive::write_all(&File::open(directory)?, &[], Purpose::Layer, output)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Volume,
    Layer,
    Copy,
}

struct Archive<W> {
    output: W,
    purpose: Purpose,
    buffer: Vec<u8>,
}

impl<W: Write> Archive<W> {
    fn write_all(root: &File, left_out: &[&str], purpose: Purpose, output: W) -> io::Result<()> {
        let mut archive = Self {
            output,
            purpose,
            buffer: vec![0; BUFFER_BYTES],
        };
        walk(root, left_out, &mut |step| match step {
            WalkStep::Enter(entry) => archive.add(entry),
            WalkStep::Leave(_) => Ok(()),
        })?;
        Builder::new(archive.output).into_inner()?.flush()
    }

    fn add(&mut self, entry: &WalkedEntry<'_>) -> io::Result<()> {
        let path = entry.path;
        let found = &entry.metadata;
        // A layer has no other devices than whiteouts.
        if self.purpose == Purpose::Layer && found.kind() == FileType::CharacterDevice {
            let name = [WHITEOUT, path.file_name().unwrap_or_default().as_bytes()].concat();
            return self.mark(&path.with_file_name(OsStr::from_bytes(&name)), found);
        }
        self.entry(entry)?;
        if self.purpose == Purpose::Layer
            && found
                .attributes
                .iter()
                .any(|(name, _)| name == OPAQUE_ATTRIBUTE)
        {
            self.mark(&path.join(OsStr::from_bytes(OPAQUE)), found)?;
        }
        Ok(())
    }

    /// Adds an empty file.
    fn mark(&mut self, path: &Path, found: &FileMetadata) -> io::Result<()> {
        let mut builder = Builder::new(Vec::new());
        let mut header = Header::new_gnu();
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(u64::try_from(found.mtime.0).unwrap_or_default());
        header.set_size(0);
        builder.append_data(&mut header, path, io::empty())?;
        // The builder's own end marker stays out.
        self.output.write_all(builder.get_ref())
    }

    fn entry(&mut self, entry: &WalkedEntry<'_>) -> io::Result<()> {
        let found = &entry.metadata;
        let kind = match found.kind() {
            // The format has no sockets, and their applications create them again.
            FileType::Socket | FileType::Unknown => return Ok(()),
            _ if entry.first_name.is_some() => EntryType::Link,
            FileType::RegularFile => EntryType::Regular,
            FileType::Directory => EntryType::Directory,
            FileType::Symlink => EntryType::Symlink,
            FileType::Fifo => EntryType::Fifo,
            FileType::CharacterDevice => EntryType::Char,
            FileType::BlockDevice => EntryType::Block,
        };
        let name_of = |path: &Path| [b"./", path.as_os_str().as_bytes()].concat();
        let link = entry
            .first_name
            .as_deref()
            .map_or_else(|| found.link_target.as_bytes().to_vec(), name_of);
        let mut name = name_of(entry.path);
        if kind.is_dir() && !name.ends_with(b"/") {
            name.push(b'/');
        }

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
        let (seconds, nanos) = found.mtime;
        if nanos != 0 || seconds < 0 {
            record(
                &mut records,
                b"mtime",
                format!("{seconds}.{nanos:09}").as_bytes(),
            );
        }
        for (name, value) in &found.attributes {
            if self.purpose != Purpose::Layer || !name.as_bytes().starts_with(b"trusted.") {
                record(
                    &mut records,
                    &[b"SCHILY.xattr.", name.as_bytes()].concat(),
                    value,
                );
            }
        }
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
        if self.purpose == Purpose::Copy {
            let mut content = entry.open()?.chain(Shrunk).take(found.size);
            return self.write(header, found.size, &mut content);
        }
        // A file that shrinks meanwhile is filled up with zeros, as GNU tar does.
        let mut content = entry.open()?.chain(io::repeat(0)).take(found.size);
        self.write(header, found.size, &mut content)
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

/// Follows the end of a file that should have been longer.
struct Shrunk;

impl Read for Shrunk {
    fn read(&mut self, _buffer: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other(
            "a file has shrunk during the copy; try again",
        ))
    }
}

fn header(kind: EntryType, found: &FileMetadata) -> io::Result<Header> {
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_mode(found.mode & 0o7777);
    header.set_uid(found.uid.into());
    header.set_gid(found.gid.into());
    header.set_mtime(u64::try_from(found.mtime.0).unwrap_or_default());
    header.set_device_major(major(found.device))?;
    header.set_device_minor(minor(found.device))?;
    Ok(header)
}

/// Adds `LENGTH KEY=VALUE\n`. The length includes its own digits.
fn record(records: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let rest = key.len() + value.len() + 3;
    let digits = |number: usize| number.to_string().len();
    let length = rest + digits(rest + digits(rest));
    records.extend([format!("{length} ").as_bytes(), key, b"=", value, b"\n"].concat());
}
