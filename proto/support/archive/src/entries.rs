//! Reads tar archives entry by entry. The crate `tar` decodes the headers.
//!
//! The crate's own iterator does not fit hostile and unusual layers: it reads names of any length
//! into memory, and it splits extended headers at newlines, which binary attributes may contain.

mod sparse;

use std::{
    ffi::OsString,
    io::{self, ErrorKind, Read, Seek, SeekFrom},
    ops::Range,
    os::unix::ffi::OsStringExt,
    path::{Component, Path, PathBuf},
};

use tar::{EntryType, Header};

pub use self::sparse::SparseMap;

const BLOCK: u64 = 512;
/// Maximum size of names and attributes of one entry. The kernel accepts 64 KiB in one attribute.
const EXTENSIONS_MAX: u64 = 1 << 20;
/// Mode, owner, group, size and time in a header.
const NUMBERS: [Range<usize>; 5] = [100..108, 108..116, 116..124, 124..136, 136..148];
const ATTRIBUTE: &[u8] = b"SCHILY.xattr.";

/// One file, directory or link of an archive.
#[derive(Debug)]
pub struct TarEntry {
    pub kind: EntryType,
    pub path: PathBuf,
    /// Target of a symbolic or hard link.
    pub link: Option<PathBuf>,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Major and minor number of a device.
    pub device: (u32, u32),
    /// Seconds and nanoseconds since 1970.
    pub modified: (i64, u32),
    pub attributes: Vec<(OsString, Vec<u8>)>,
    /// Position and length of the content in the archive.
    pub position: u64,
    pub size: u64,
    pub sparse: Option<SparseMap>,
}

/// Fields of extension headers. They replace fields of the header that follows.
#[derive(Default)]
struct Extensions {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    uid: Option<u64>,
    gid: Option<u64>,
    modified: Option<(i64, u32)>,
    attributes: Vec<(OsString, Vec<u8>)>,
    sparse: Option<sparse::Records>,
}

/// The entries of an archive. Reading returns the content of the current one.
#[derive(Debug)]
pub struct TarEntries<R> {
    input: R,
    skip: fn(&mut R, u64) -> io::Result<()>,
    position: u64,
    /// Unread content of the current entry, and the padding after it.
    content: u64,
    padding: u64,
    /// Size of the names and attributes of the current entry.
    extended: u64,
    has_end_marker: bool,
}

impl<R: Read> TarEntries<R> {
    pub fn new(input: R) -> Self {
        Self::with(input, |input, length| {
            let skipped = io::copy(&mut input.take(length), &mut io::sink())?;
            (skipped == length)
                .then_some(())
                .ok_or_else(|| ErrorKind::UnexpectedEof.into())
        })
    }

    fn with(input: R, skip: fn(&mut R, u64) -> io::Result<()>) -> Self {
        Self {
            input,
            skip,
            position: 0,
            content: 0,
            padding: 0,
            extended: 0,
            has_end_marker: false,
        }
    }

    /// Returns the next entry, or `None` after the last one.
    pub fn next_entry(&mut self) -> io::Result<Option<TarEntry>> {
        let mut extensions = Extensions::default();
        self.extended = 0;
        loop {
            let rest = self.content + self.padding;
            (self.skip)(&mut self.input, rest)?;
            self.position += rest;
            self.content = 0;
            self.padding = 0;
            let Some(header) = self.header()? else {
                return Ok(None);
            };
            let kind = header.entry_type();
            let size = extensions.size.unwrap_or(header.entry_size()?);
            if !is_extension(kind) {
                return self.entry(&header, size, extensions).map(Some);
            }
            self.begin(header.entry_size()?)?;
            match kind {
                EntryType::XHeader => extensions.read(&self.whole()?)?,
                EntryType::GNULongName => extensions.path = Some(terminated(self.whole()?)),
                EntryType::GNULongLink => extensions.link = Some(terminated(self.whole()?)),
                // Global headers hold comments.
                _ => {}
            }
        }
    }

    fn entry(
        &mut self,
        header: &Header,
        size: u64,
        mut extensions: Extensions,
    ) -> io::Result<TarEntry> {
        let kind = header.entry_type();
        let mut sparse = None;
        if kind.is_gnu_sparse() {
            let (map, bytes) = SparseMap::of_header(header, &mut self.input)?;
            sparse = Some(map);
            self.position += bytes;
        }
        let has_content = kind.is_file() || kind.is_contiguous() || kind.is_gnu_sparse();
        self.begin(if has_content { size } else { 0 })?;
        if let Some(mut records) = extensions.sparse.take() {
            extensions.path = records.name.take().or(extensions.path);
            sparse = Some(records.finish(self)?);
        }
        if let Some(sparse) = &sparse {
            sparse.check(self.content)?;
        }
        let entry = extensions.apply(header, self.position, self.content)?;
        Ok(TarEntry { sparse, ..entry })
    }

    fn begin(&mut self, size: u64) -> io::Result<()> {
        let padded = size
            .checked_next_multiple_of(BLOCK)
            .filter(|end| self.position.checked_add(*end).is_some())
            .ok_or_else(|| damaged("an entry has an impossible size"))?;
        self.content = size;
        self.padding = padded - size;
        Ok(())
    }

    /// Returns `None` at the end of the archive, which is a block of zeros or the end of the input.
    fn header(&mut self) -> io::Result<Option<Header>> {
        let mut header = Header::new_old();
        let block = header.as_mut_bytes();
        if self.input.read(&mut block[..1])? == 0 {
            return Ok(None);
        }
        self.input.read_exact(&mut block[1..])?;
        self.position += BLOCK;
        if block.iter().all(|byte| *byte == 0) {
            self.has_end_marker = true;
            return Ok(None);
        }
        let sum = |bytes: &[u8]| bytes.iter().map(|byte| u32::from(*byte)).sum::<u32>();
        let field = 8 * u32::from(b' ');
        if sum(&block[..148]) + field + sum(&block[156..]) != header.cksum()? {
            return Err(damaged("the checksum of an entry is wrong"));
        }
        // Some tools leave numbers empty, and others read them as zero.
        for field in NUMBERS {
            let field = &mut header.as_mut_bytes()[field];
            if field.iter().all(|byte| matches!(byte, 0 | b' ')) {
                field.fill(b'0');
            }
        }
        Ok(Some(header))
    }

    /// Returns the content of the current entry.
    pub fn whole(&mut self) -> io::Result<Vec<u8>> {
        // An entry may have any number of extension headers.
        self.extended = self.extended.saturating_add(self.content);
        if self.extended > EXTENSIONS_MAX {
            return Err(damaged("an entry has a name or attributes above 1 MiB"));
        }
        let size = self.content;
        let mut content = Vec::new();
        self.read_to_end(&mut content)?;
        if content.len() as u64 == size {
            Ok(content)
        } else {
            Err(ErrorKind::UnexpectedEof.into())
        }
    }

    /// Returns true after the block that marks the end of the archive. Some tools write none.
    pub fn has_end_marker(&self) -> bool {
        self.has_end_marker
    }

    pub fn into_inner(self) -> R {
        self.input
    }
}

impl<R: Read + Seek> TarEntries<R> {
    /// Reads an archive without reading the content of its entries.
    pub(crate) fn seeking(input: R) -> Self {
        Self::with(input, |input, length| {
            let length = i64::try_from(length).map_err(io::Error::other)?;
            let position = input.seek(SeekFrom::Current(length))?;
            // A file has positions behind its end.
            if input.seek(SeekFrom::End(0))? < position {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            input.seek(SeekFrom::Start(position)).map(drop)
        })
    }
}

impl<R: Read> Read for TarEntries<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = buffer
            .len()
            .min(usize::try_from(self.content).unwrap_or(usize::MAX));
        let length = self.input.read(&mut buffer[..wanted])?;
        if length == 0 && wanted > 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.content -= length as u64;
        self.position += length as u64;
        Ok(length)
    }
}

impl Extensions {
    /// Reads records of the form `LENGTH KEY=VALUE\n`. The length includes itself.
    fn read(&mut self, mut records: &[u8]) -> io::Result<()> {
        while !records.is_empty() {
            let (record, rest) = split_record(records)
                .ok_or_else(|| damaged("the extended header of an entry is malformed"))?;
            records = rest;
            let equals = record.iter().position(|byte| *byte == b'=');
            let (key, value) = record.split_at(equals.unwrap_or(record.len()));
            let value = value.get(1..).unwrap_or_default();
            let number = || std::str::from_utf8(value).ok()?.parse().ok();
            match key {
                b"path" => self.path = Some(value.to_vec()),
                b"linkpath" => self.link = Some(value.to_vec()),
                b"size" => self.size = number(),
                b"uid" => self.uid = number(),
                b"gid" => self.gid = number(),
                b"mtime" => self.modified = time(value),
                key => {
                    if let Some(key) = key.strip_prefix(b"GNU.sparse.") {
                        self.sparse.get_or_insert_default().add(key, value)?;
                    } else if let Some(name) = key.strip_prefix(ATTRIBUTE) {
                        let name = OsString::from_vec(name.to_vec());
                        self.attributes.push((name, value.to_vec()));
                    }
                }
            }
        }
        Ok(())
    }

    fn apply(self, header: &Header, position: u64, size: u64) -> io::Result<TarEntry> {
        let mut kind = header.entry_type();
        if kind.is_gnu_sparse() {
            kind = EntryType::Regular;
        }
        let path = self
            .path
            .unwrap_or_else(|| header.path_bytes().into_owned());
        // The oldest format marks directories only by their name.
        if header.as_bytes()[156] == 0 && path.ends_with(b"/") {
            kind = EntryType::Directory;
        }
        let link = self
            .link
            .or_else(|| header.link_name_bytes().map(|link| link.into_owned()));
        let id = |number: u64| {
            u32::try_from(number).map_err(|_| damaged("the owner of an entry is no user id"))
        };
        let seconds = i64::try_from(header.mtime()?).unwrap_or_default();
        let number = |field: io::Result<Option<u32>>| field.ok().flatten().unwrap_or_default();
        Ok(TarEntry {
            kind,
            path: PathBuf::from(OsString::from_vec(path)),
            link: link.map(|link| PathBuf::from(OsString::from_vec(link))),
            mode: header.mode()? & 0o7777,
            uid: id(self.uid.map_or_else(|| header.uid(), Ok)?)?,
            gid: id(self.gid.map_or_else(|| header.gid(), Ok)?)?,
            device: (number(header.device_major()), number(header.device_minor())),
            modified: self.modified.unwrap_or((seconds, 0)),
            attributes: self.attributes,
            position,
            size,
            sparse: None,
        })
    }
}

/// Returns the path below `/`, without `.` and `..`.
pub fn inside(path: &Path) -> PathBuf {
    let mut clean = PathBuf::from("/");
    for part in path.components() {
        match part {
            Component::Normal(name) => clean.push(name),
            Component::ParentDir => drop(clean.pop()),
            Component::CurDir | Component::RootDir | Component::Prefix(_) => {}
        }
    }
    clean
}

fn is_extension(kind: EntryType) -> bool {
    kind.is_pax_local_extensions()
        || kind.is_pax_global_extensions()
        || kind.is_gnu_longname()
        || kind.is_gnu_longlink()
}

/// Returns `KEY=VALUE` of the first record, and the other records.
fn split_record(records: &[u8]) -> Option<(&[u8], &[u8])> {
    let space = records.iter().take(8).position(|byte| *byte == b' ')?;
    let length: usize = std::str::from_utf8(&records[..space]).ok()?.parse().ok()?;
    let record = records.get(space + 1..length)?.strip_suffix(b"\n")?;
    Some((record, &records[length..]))
}

/// Parses seconds with an optional fraction.
fn time(text: &[u8]) -> Option<(i64, u32)> {
    let text = std::str::from_utf8(text).ok()?;
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let digits: String = fraction
        .chars()
        .chain("000000000".chars())
        .take(9)
        .collect();
    // The fraction of a time before 1970 would count backwards.
    let nanoseconds = if text.starts_with('-') {
        0
    } else {
        digits.parse().ok()?
    };
    Some((seconds.parse().ok()?, nanoseconds))
}

fn terminated(mut text: Vec<u8>) -> Vec<u8> {
    let end = text.iter().position(|byte| *byte == 0);
    text.truncate(end.unwrap_or(text.len()));
    text
}

fn damaged(text: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text)
}
