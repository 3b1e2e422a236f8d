//! Sparse files in the four formats of GNU tar. The content of such an entry has only the parts that are no
//! holes.

use std::io::{self, Read};

use tar::{GnuExtSparseHeader, GnuSparseHeader, Header};

use super::{BLOCK, damaged};

/// Maximum number of parts of one file.
const EXTENTS_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub struct SparseMap {
    /// Size of the file, with its holes.
    pub size: u64,
    /// Offset and length of each part.
    pub extents: Vec<(u64, u64)>,
}

/// The records `GNU.sparse.*` of a PAX header.
#[derive(Debug, Default)]
pub(super) struct Records {
    pub(super) name: Option<Vec<u8>>,
    size: u64,
    /// Offsets and lengths in turn.
    numbers: Vec<u64>,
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

    /// Reads the map from the start of the content, if the format has it there.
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

/// Reads the number of parts and then their numbers, one on each line, in whole blocks.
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
    /// Reads the old format, whose map is in the header and in the blocks after it. Returns their size too.
    pub(super) fn of_header(header: &Header, input: &mut impl Read) -> io::Result<(Self, u64)> {
        let header = header.as_gnu().ok_or_else(malformed)?;
        let mut sparse = Self {
            size: header.real_size()?,
            extents: Vec::new(),
        };
        sparse.extend(&header.sparse)?;
        let mut is_extended = header.is_extended();
        let mut bytes = 0;
        while is_extended {
            let mut block = GnuExtSparseHeader::new();
            input.read_exact(block.as_mut_bytes())?;
            sparse.extend(block.sparse())?;
            is_extended = block.is_extended();
            bytes += BLOCK;
        }
        Ok((sparse, bytes))
    }

    fn extend(&mut self, parts: &[GnuSparseHeader]) -> io::Result<()> {
        for part in parts.iter().filter(|part| !part.is_empty()) {
            self.extents.push((part.offset()?, part.length()?));
        }
        if self.extents.len() > EXTENTS_MAX {
            Err(malformed())
        } else {
            Ok(())
        }
    }

    /// Checks that the parts are within the file, and that the entry has this much content for them.
    pub(super) fn check(&self, content: u64) -> io::Result<()> {
        let total = self
            .extents
            .iter()
            .try_fold(0_u64, |total, (offset, length)| {
                offset
                    .checked_add(*length)
                    .filter(|end| *end <= self.size)?;
                total.checked_add(*length)
            });
        if total == Some(content) && i64::try_from(self.size).is_ok() {
            Ok(())
        } else {
            Err(malformed())
        }
    }
}
