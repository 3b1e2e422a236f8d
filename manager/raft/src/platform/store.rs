//! The log's requirements for a store: ordered keys, atomic batches, and a point after which
//! batches survive power loss. Implemented by a journal here, and by a simulated disk in the
//! simulation.

use std::io;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    Put { key: Vec<u8>, value: Vec<u8> },
    Delete { key: Vec<u8> },
}

impl Write {
    #[must_use]
    pub fn key(&self) -> &[u8] {
        match self {
            Write::Put { key, .. } | Write::Delete { key } => key,
        }
    }

    /// Returns the size of the value.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Write::Put { value, .. } => value.len(),
            Write::Delete { .. } => 0,
        }
    }
}

pub type Pair = (Vec<u8>, Vec<u8>);

pub trait Store: std::fmt::Debug + Send + Sync + 'static {
    /// Returns how many bytes can still be written to a disk that is full.
    fn reserved_bytes(&self) -> u64 {
        0
    }

    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Returns the keys and values from `from`, inclusive, to `to`, exclusive, in order, until the
    /// values take `bytes_max`. Returns at least one pair if there is one.
    fn range(&self, from: &[u8], to: &[u8], bytes_max: usize) -> io::Result<Vec<Pair>>;

    /// Like [`Store::range`], but returns all keys, without their values.
    fn keys(&self, from: &[u8], to: &[u8]) -> io::Result<Vec<Vec<u8>>>;

    /// Writes all of a batch or none of it. Batches apply in the order of the calls and are
    /// readable on return. They are durable only after [`Store::make_durable`].
    fn write(&self, batch: Vec<Write>) -> io::Result<()>;

    /// Blocks until everything written before the call survives power loss.
    fn make_durable(&self) -> io::Result<()>;

    /// Does occasional maintenance that no caller waits for. Called after [`Store::make_durable`],
    /// by the same thread.
    fn tidy_up(&self) -> io::Result<()> {
        Ok(())
    }
}
