//! Writes a directory as a tar archive: for the export of a volume, for a copy of files, or as the layer of an image.
//!
//! A container may change the directory meanwhile. The content of an entry always has the size that its header
//! states, so the archive stays well-formed. The end marker is written only after the last entry, so a reader
//! recognizes an export that has failed.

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

/// Writes a directory as an archive. The entries at its top level whose names begin with one of `excluded_prefixes`
/// are left out. Blocks.
pub fn export(directory: &Path, excluded_prefixes: &[&str], output: impl Write) -> io::Result<()> {
    Archive::write_all(
        &File::open(directory)?,
        excluded_prefixes,
        Purpose::Volume,
        output,
    )
}

/// Writes an open directory or a single open file as an archive. Unlike [`export`], this fails if a file shrinks
/// meanwhile.
pub fn export_handle(root: &File, output: impl Write) -> io::Result<()> {
    Archive::write_all(root, &[], Purpose::Copy, output)
}

/// Writes a layer's directory as an archive. The whiteouts and opaque directories of overlayfs become entries with
/// the special names that images use for them.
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
    fn write_all(
        root: &File,
        excluded_prefixes: &[&str],
        purpose: Purpose,
        output: W,
    ) -> io::Result<()> {
        let mut archive = Self {
            output,
            purpose,
            buffer: vec![0; BUFFER_BYTES],
        };
        walk(root, excluded_prefixes, &mut |step| match step {
            WalkStep::Enter(entry) => archive.add(entry),
            WalkStep::Leave(_) => Ok(()),
        })?;
        Builder::new(archive.output).into_inner()?.flush()
    }

    fn add(&mut self, entry: &WalkedEntry<'_>) -> io::Result<()> {
        let path = entry.path;
        let metadata = &entry.metadata;
        // A layer has no other devices than whiteouts.
        if self.purpose == Purpose::Layer && metadata.kind() == FileType::CharacterDevice {
            let name = [WHITEOUT, path.file_name().unwrap_or_default().as_bytes()].concat();
            return self.write_marker(&path.with_file_name(OsStr::from_bytes(&name)), metadata);
        }
        self.write_entry(entry)?;
        let is_opaque = metadata
            .attributes
            .iter()
            .any(|(name, _)| name == OPAQUE_ATTRIBUTE);
        if self.purpose == Purpose::Layer && is_opaque {
            self.write_marker(&path.join(OsStr::from_bytes(OPAQUE)), metadata)?;
        }
        Ok(())
    }

    /// Writes an empty file whose name marks a whiteout or an opaque directory.
    fn write_marker(&mut self, path: &Path, metadata: &FileMetadata) -> io::Result<()> {
        let mut builder = Builder::new(Vec::new());
        let mut header = Header::new_gnu();
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(u64::try_from(metadata.mtime.0).unwrap_or_default());
        header.set_size(0);
        builder.append_data(&mut header, path, io::empty())?;
        // The builder writes an end marker only when it is dropped, so its buffer holds just this entry.
        self.output.write_all(builder.get_ref())
    }

    fn write_entry(&mut self, entry: &WalkedEntry<'_>) -> io::Result<()> {
        let metadata = &entry.metadata;
        let kind = match metadata.kind() {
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
        let link_target = match entry.first_name.as_deref() {
            Some(first_name) => archive_name(first_name),
            None => metadata.link_target.as_bytes().to_vec(),
        };
        let mut name = archive_name(entry.path);
        if kind.is_dir() && !name.ends_with(b"/") {
            name.push(b'/');
        }

        // PAX records hold what does not fit into the header.
        let mut records = Vec::new();
        let mut header = header(kind, metadata)?;
        let fields = header.as_old_mut();
        for (key, value, field) in [
            (&b"path"[..], &name, &mut fields.name),
            (b"linkpath", &link_target, &mut fields.linkname),
        ] {
            let length = value.len().min(NAME_BYTES);
            field[..length].copy_from_slice(&value[..length]);
            if value.len() > NAME_BYTES {
                push_pax_record(&mut records, key, value);
            }
        }
        let (seconds, nanos) = metadata.mtime;
        if nanos != 0 || seconds < 0 {
            push_pax_record(
                &mut records,
                b"mtime",
                format!("{seconds}.{nanos:09}").as_bytes(),
            );
        }
        for (name, value) in &metadata.attributes {
            // In a layer, these attributes belong to overlayfs.
            if self.purpose == Purpose::Layer && name.as_bytes().starts_with(b"trusted.") {
                continue;
            }
            let key = [b"SCHILY.xattr.", name.as_bytes()].concat();
            push_pax_record(&mut records, &key, value);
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
            let mut content = entry.open()?.chain(ShrunkFileError).take(metadata.size);
            return self.write(header, metadata.size, &mut content);
        }
        // A file that shrinks meanwhile is filled up with zeros, as GNU tar does.
        let mut content = entry.open()?.chain(io::repeat(0)).take(metadata.size);
        self.write(header, metadata.size, &mut content)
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

/// A reader that always fails. It is chained after a file, so it is read only if the file is shorter than its header
/// states.
struct ShrunkFileError;

impl Read for ShrunkFileError {
    fn read(&mut self, _buffer: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other(
            "a file has shrunk during the copy; try again",
        ))
    }
}

fn archive_name(path: &Path) -> Vec<u8> {
    [b"./", path.as_os_str().as_bytes()].concat()
}

fn header(kind: EntryType, metadata: &FileMetadata) -> io::Result<Header> {
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_mode(metadata.mode & 0o7777);
    header.set_uid(metadata.uid.into());
    header.set_gid(metadata.gid.into());
    header.set_mtime(u64::try_from(metadata.mtime.0).unwrap_or_default());
    header.set_device_major(major(metadata.device))?;
    header.set_device_minor(minor(metadata.device))?;
    Ok(header)
}

/// Adds `LENGTH KEY=VALUE\n`. The length includes its own digits.
fn push_pax_record(records: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let length_without_digits = key.len() + value.len() + " =\n".len();
    let digits = |number: usize| number.to_string().len();
    // Adding the digits may itself make the number one digit longer.
    let estimate = length_without_digits + digits(length_without_digits);
    let length = length_without_digits + digits(estimate);
    records.extend([format!("{length} ").as_bytes(), key, b"=", value, b"\n"].concat());
}
