//! Reads the maps of sparse files in tar archives.
//!
//! An *extent* is a range of a file that has data, as opposed to a hole. The entry of a sparse file stores only the
//! data of the extents, and its *map* has the offset and the length of each extent. GNU tar has four formats:
//!
//! - Old GNU: the map is in the entry's header and in extension blocks after the header.
//! - PAX 0.0: each extent has the records `GNU.sparse.offset` and `GNU.sparse.numbytes`.
//! - PAX 0.1: the record `GNU.sparse.map` has all offsets and lengths, separated by commas.
//! - PAX 1.0: the map is at the start of the entry's content.

use std::io::{self, Read};

use tar::{GnuExtSparseHeader, GnuSparseHeader, Header};

use super::{BLOCK, damaged};

/// Maximum number of extents of one file. It bounds the memory that a map takes.
const EXTENTS_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub struct SparseMap {
    /// Size of the file, with its holes.
    pub size: u64,
    /// Offset and length of each extent.
    pub extents: Vec<(u64, u64)>,
}

/// The records `GNU.sparse.*` of a PAX header.
#[derive(Debug, Default)]
pub(super) struct Records {
    pub(super) name: Option<Vec<u8>>,
    size: u64,
    /// Offsets and lengths in turn.
    numbers: Vec<u64>,
    /// Whether the format is PAX 1.0.
    is_map_in_content: bool,
}

fn malformed() -> io::Error {
    damaged("the map of a sparse file is malformed")
}

fn number(text: &[u8]) -> io::Result<u64> {
    let text = std::str::from_utf8(text).map_err(|_| malformed())?;
    text.parse().map_err(|_| malformed())
}

impl Records {
    /// Adds one record. `key` lacks the prefix `GNU.sparse.`.
    ///
    /// This needs no check of [`EXTENTS_MAX`]. The PAX headers of one entry have at most `EXTENSIONS_MAX` bytes, and an
    /// extent takes at least four of them.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        match key {
            b"name" => self.name = Some(value.to_vec()),
            b"size" | b"realsize" => self.size = number(value)?,
            b"major" => self.is_map_in_content = value == b"1",
            b"offset" | b"numbytes" | b"map" => {
                for text in value
                    .split(|byte| *byte == b',')
                    .filter(|text| !text.is_empty())
                {
                    self.numbers.push(number(text)?);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the map. In PAX 1.0, consumes it from the start of `content`.
    pub(super) fn finish(mut self, content: &mut impl Read) -> io::Result<SparseMap> {
        if self.is_map_in_content {
            self.numbers = read_map(content)?;
        }
        let extents = self.numbers.chunks_exact(2).map(|pair| (pair[0], pair[1]));
        Ok(SparseMap {
            size: self.size,
            extents: extents.collect(),
        })
    }
}

/// Reads a map of PAX 1.0, and returns offsets and lengths in turn.
///
/// Each line has one decimal number: first the count of extents, and then the offset and the length of each extent. The
/// map is padded to whole blocks.
fn read_map(content: &mut impl Read) -> io::Result<Vec<u64>> {
    let mut count = None;
    let mut numbers = Vec::new();
    let mut line = Vec::new();
    loop {
        let mut block = [0; BLOCK as usize];
        content.read_exact(&mut block)?;
        for byte in block {
            match (byte, count) {
                (b'\n', None) => count = Some(number(&std::mem::take(&mut line))?),
                (b'\n', Some(_)) => numbers.push(number(&std::mem::take(&mut line))?),
                _ => line.push(byte),
            }
            if count.is_some_and(|count| numbers.len() as u64 / 2 == count) {
                return Ok(numbers);
            }
        }
        if line.len() > block.len() || numbers.len() / 2 > EXTENTS_MAX {
            return Err(malformed());
        }
    }
}

impl SparseMap {
    /// Reads a map of the old GNU format. Returns the map, and the number of bytes of extension blocks that were read
    /// from `input`.
    pub(super) fn of_header(header: &Header, input: &mut impl Read) -> io::Result<(Self, u64)> {
        let header = header.as_gnu().ok_or_else(malformed)?;
        let mut sparse = Self {
            size: header.real_size()?,
            extents: Vec::new(),
        };
        sparse.extend(&header.sparse)?;
        let mut is_extended = header.is_extended();
        let mut bytes_read = 0;
        while is_extended {
            let mut block = GnuExtSparseHeader::new();
            input.read_exact(block.as_mut_bytes())?;
            sparse.extend(block.sparse())?;
            is_extended = block.is_extended();
            bytes_read += BLOCK;
        }
        Ok((sparse, bytes_read))
    }

    fn extend(&mut self, extents: &[GnuSparseHeader]) -> io::Result<()> {
        for extent in extents.iter().filter(|extent| !extent.is_empty()) {
            self.extents.push((extent.offset()?, extent.length()?));
        }
        if self.extents.len() > EXTENTS_MAX {
            Err(malformed())
        } else {
            Ok(())
        }
    }

    /// Checks that each extent is within the file, and that the lengths add up to `content_bytes`, the size of the
    /// data that the entry stores.
    pub(super) fn check(&self, content_bytes: u64) -> io::Result<()> {
        let total = self
            .extents
            .iter()
            .try_fold(0_u64, |total, (offset, length)| {
                offset
                    .checked_add(*length)
                    .filter(|end| *end <= self.size)?;
                total.checked_add(*length)
            });
        // The kernel's file sizes and offsets are signed (`off_t`).
        let is_size_valid = i64::try_from(self.size).is_ok();
        if total == Some(content_bytes) && is_size_valid {
            Ok(())
        } else {
            Err(malformed())
        }
    }
}
