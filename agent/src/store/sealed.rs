//! A file with one value. One line is JSON that a person can read, with its format, and one line is
//! its checksum. The file is replaced as a whole (temporary name, fsync, rename), so after a power
//! loss it holds the old value or the new one. Blocking.

use std::{
    fs::File,
    io::{self, Write as _},
    path::Path,
};

use muster_files::{Durability, write_atomically};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::files::{StoreError, failed};

/// Format of the file's content. A change that an older version could not read gets the next
/// number.
pub(super) const FORMAT: u32 = 1;

/// Reason why a file holds no value.
#[derive(Debug, thiserror::Error)]
pub(super) enum CorruptionReason {
    #[error("its checksum does not match its content")]
    Checksum,
    #[error("its content is not valid")]
    Content(#[source] serde_json::Error),
    #[error("it is the record of another task")]
    Name,
}

#[derive(Serialize)]
struct VersionedValue<'a, T> {
    format: u32,
    #[serde(flatten)]
    value: &'a T,
}

#[derive(Deserialize)]
struct Format {
    format: u32,
}

pub(super) enum Content<T> {
    Value(Box<T>),
    Damaged(CorruptionReason),
    OtherFormat(u32),
}

/// Replaces the file. The caller still has to sync the directory.
pub(super) fn replace(path: &Path, value: &impl Serialize) -> Result<(), StoreError> {
    let mut text = serde_json::to_string(&VersionedValue {
        format: FORMAT,
        value,
    })
    .map_err(|error| failed("written", path)(io::Error::other(error)))?;
    text = format!("{text}\ncrc32 {:08x}\n", crc32fast::hash(text.as_bytes()));
    write_atomically(path, "tmp", 0o666, Durability::Content, |file| {
        file.write_all(text.as_bytes())
    })
    .map_err(failed("written", path))
}

pub(super) fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(failed("synced", dir))
}

pub(super) fn parse<T: DeserializeOwned>(bytes: &[u8]) -> Content<T> {
    let Some((text, sum)) = split(bytes) else {
        return Content::Damaged(CorruptionReason::Checksum);
    };
    if crc32fast::hash(text.as_bytes()) != sum {
        return Content::Damaged(CorruptionReason::Checksum);
    }
    match serde_json::from_str::<Format>(text) {
        Ok(Format { format: FORMAT }) => match serde_json::from_str(text) {
            Ok(value) => Content::Value(Box::new(value)),
            Err(error) => Content::Damaged(CorruptionReason::Content(error)),
        },
        Ok(Format { format }) => Content::OtherFormat(format),
        Err(error) => Content::Damaged(CorruptionReason::Content(error)),
    }
}

fn split(bytes: &[u8]) -> Option<(&str, u32)> {
    let (text, sum) = std::str::from_utf8(bytes).ok()?.split_once('\n')?;
    let sum = u32::from_str_radix(sum.strip_prefix("crc32 ")?.strip_suffix('\n')?, 16).ok()?;
    Some((text, sum))
}
