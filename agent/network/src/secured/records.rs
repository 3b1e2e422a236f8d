//! Records of TLS 1.3 after the handshake (RFC 8446, section 5).
//!
//! Invariants: no number of a record is used twice with a key, and a key is replaced before it has
//! sealed too many records. Data that the peer has not sealed never leaves this file.

use std::{
    io::{self, IoSlice},
    mem,
    ops::Range,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use ring::aead::{
    AES_128_GCM, AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey,
};
use rustls::{
    ConnectionTrafficSecrets, Error, ExtractedSecrets, crypto::cipher, kernel::KernelConnection,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::handshake::failed;

pub(super) const HEADER_BYTES: usize = 5;
const TAG_BYTES: usize = 16;
/// Maximum size of the data in a record.
const DATA_BYTES_MAX: usize = 1 << 14;
/// Maximum size of a record. Senders may add some bytes to hide the length of the data.
const RECORD_BYTES_MAX: usize = HEADER_BYTES + DATA_BYTES_MAX + 256;

// Types of records.
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const DATA: u8 = 23;
// Types of messages in records of the handshake.
const NEW_SESSION_TICKET: u8 = 4;
const KEY_UPDATE: u8 = 24;
/// Code of the alert that ends a connection without an error.
const CLOSE_NOTIFY: u8 = 0;

/// Number of records after which a key is replaced. AES-GCM is safe for about three times as many.
pub(super) const RENEWED_AFTER: u64 = 1 << 23;

/// Size of the buffer for received bytes. It has room for the largest frame and some reads.
const BUFFER_BYTES: usize = 256 << 10;
/// Minimum room for a read. Large reads cost less processor time.
const READ_BYTES_MIN: usize = 64 << 10;

type Secret = (u64, ConnectionTrafficSecrets);

#[derive(Clone, Copy)]
enum Direction {
    Sent,
    Received,
}

/// The part of rustls that derives the next keys.
trait Derive: Send {
    fn derive(&mut self, of: Direction) -> Result<Secret, Error>;
}

impl<Data: Send> Derive for KernelConnection<Data> {
    fn derive(&mut self, of: Direction) -> Result<Secret, Error> {
        match of {
            Direction::Sent => self.update_tx_secret(),
            Direction::Received => self.update_rx_secret(),
        }
    }
}

/// Both directions share this part of a connection.
struct Renewal {
    next: Mutex<Box<dyn Derive>>,
    /// The peer has asked for a new key.
    is_asked_for: AtomicBool,
}

impl Renewal {
    fn key(&self, of: Direction) -> io::Result<Key> {
        let mut next = self.next.lock().unwrap_or_else(PoisonError::into_inner);
        Key::new(next.derive(of).map_err(failed)?)
    }
}

/// The keys of a connection.
pub(crate) struct Secrets {
    first: ExtractedSecrets,
    renewal: Renewal,
}

impl Secrets {
    pub(super) fn new<Data: Send + 'static>(
        first: ExtractedSecrets,
        next: KernelConnection<Data>,
    ) -> Self {
        let renewal = Renewal {
            next: Mutex::new(Box::new(next)),
            is_asked_for: AtomicBool::new(false),
        };
        Self { first, renewal }
    }

    /// `received` are records that have already arrived.
    pub(super) fn split(self, received: Vec<u8>) -> io::Result<(Sealer, Opener)> {
        let renewal = Arc::new(self.renewal);
        let sealer = Sealer {
            key: Key::new(self.first.tx)?,
            renewal: Arc::clone(&renewal),
            seams: Vec::new(),
            cuts: Vec::new(),
        };
        let mut buffer = received;
        buffer.reserve(BUFFER_BYTES);
        let opener = Opener {
            key: Key::new(self.first.rx)?,
            renewal,
            buffer,
            open: 0..0,
            sealed: 0,
        };
        Ok((sealer, opener))
    }
}

pub(super) struct Key {
    key: LessSafeKey,
    iv: cipher::Iv,
    /// Number of the next record.
    pub(super) next: u64,
}

impl Key {
    fn new((next, secret): Secret) -> io::Result<Self> {
        let (algorithm, key, iv) = match secret {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (&AES_128_GCM, key, iv),
            ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (&AES_256_GCM, key, iv),
            ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => (&CHACHA20_POLY1305, key, iv),
            _ => return Err(invalid("an unknown cipher")),
        };
        let key = UnboundKey::new(algorithm, key.as_ref());
        let key = key.map_err(|_| invalid("a key of the wrong length"))?;
        Ok(Self {
            key: LessSafeKey::new(key),
            iv,
            next,
        })
    }

    fn nonce(&mut self) -> Nonce {
        let cipher::Nonce(nonce) = cipher::Nonce::new(&self.iv, self.next);
        self.next += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    /// Seals the content of a record, which ends with its type.
    fn seal(&mut self, content: &mut [u8]) -> io::Result<([u8; HEADER_BYTES], [u8; TAG_BYTES])> {
        let length = u16::try_from(content.len() + TAG_BYTES);
        let [high, low] = length
            .map_err(|_| invalid("too much data for a record"))?
            .to_be_bytes();
        let header = [DATA, 3, 3, high, low];
        let nonce = self.nonce();
        let sealed = self
            .key
            .seal_in_place_separate_tag(nonce, Aad::from(header), content);
        let mut tag = [0; TAG_BYTES];
        tag.copy_from_slice(
            sealed
                .map_err(|_| invalid("too much data for a key"))?
                .as_ref(),
        );
        Ok((header, tag))
    }
}

pub(crate) struct Sealer {
    pub(super) key: Key,
    renewal: Arc<Renewal>,
    /// The bytes before, between and after the data of the records.
    seams: Vec<u8>,
    /// Positions in the seams at which data follows.
    cuts: Vec<usize>,
}

impl Sealer {
    /// Seals the data in place and sends it. The buffer has no useful content afterwards.
    pub(crate) async fn send(
        &mut self,
        writer: &mut (impl AsyncWrite + Unpin),
        data: &mut Vec<u8>,
    ) -> io::Result<()> {
        let mut parts = self.seal(data)?;
        let mut rest = &mut parts[..];
        while !rest.is_empty() {
            match writer.write_vectored(rest).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                sent => IoSlice::advance_slices(&mut rest, sent),
            }
        }
        Ok(())
    }

    /// Returns the bytes of the records in their order.
    fn seal<'a>(&'a mut self, data: &'a mut Vec<u8>) -> io::Result<Vec<IoSlice<'a>>> {
        self.seams.clear();
        self.cuts.clear();
        let is_asked_for = self.renewal.is_asked_for.swap(false, Ordering::Relaxed);
        if is_asked_for || self.key.next >= RENEWED_AFTER {
            self.renew()?;
        }
        let length = data.len();
        // The type of a record is sealed behind its data, where the next record begins.
        data.push(0);
        for start in (0..length).step_by(DATA_BYTES_MAX) {
            let end = length.min(start + DATA_BYTES_MAX);
            let next = mem::replace(&mut data[end], DATA);
            let (header, tag) = self.key.seal(&mut data[start..=end])?;
            self.seams.extend(header);
            self.cuts.push(self.seams.len());
            self.seams.push(mem::replace(&mut data[end], next));
            self.seams.extend(tag);
        }
        let mut parts = Vec::with_capacity(2 * self.cuts.len() + 1);
        let mut start = 0;
        for (data, cut) in data[..length].chunks(DATA_BYTES_MAX).zip(&self.cuts) {
            parts.push(IoSlice::new(&self.seams[start..*cut]));
            parts.push(IoSlice::new(data));
            start = *cut;
        }
        parts.push(IoSlice::new(&self.seams[start..]));
        Ok(parts)
    }

    /// Replaces the key, and tells the peer before the first record with the new one.
    fn renew(&mut self) -> io::Result<()> {
        // Its last byte would ask the peer for a new key, too.
        let mut message = [KEY_UPDATE, 0, 0, 1, 0, HANDSHAKE];
        let (header, tag) = self.key.seal(&mut message)?;
        self.seams.extend(header);
        self.seams.extend(message);
        self.seams.extend(tag);
        self.key = self.renewal.key(Direction::Sent)?;
        Ok(())
    }
}

pub(crate) struct Opener {
    pub(super) key: Key,
    renewal: Arc<Renewal>,
    /// Data that has been opened, and behind it records that have not.
    buffer: Vec<u8>,
    open: Range<usize>,
    /// Start of the records.
    sealed: usize,
}

impl Opener {
    /// Returns the data that has not been taken.
    pub(crate) fn data(&self) -> &[u8] {
        &self.buffer[self.open.clone()]
    }

    pub(crate) fn take(&mut self, bytes: usize) {
        self.open.start = self.open.end.min(self.open.start + bytes);
    }

    /// Waits for the next record with data.
    pub(crate) async fn receive(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<()> {
        while !self.open_next()? {
            self.make_room();
            if reader.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    /// Opens records until there is one with data. Returns false if more bytes are needed.
    fn open_next(&mut self) -> io::Result<bool> {
        loop {
            let rest = &self.buffer[self.sealed..];
            let Some(&header) = rest.first_chunk::<HEADER_BYTES>() else {
                return Ok(false);
            };
            let [kind, _, _, high, low] = header;
            let length = HEADER_BYTES + usize::from(u16::from_be_bytes([high, low]));
            if kind != DATA {
                return Err(invalid("a record that is not encrypted"));
            }
            if length > RECORD_BYTES_MAX {
                return Err(invalid("a record that is too large"));
            }
            if rest.len() < length {
                return Ok(false);
            }
            // The data moves behind the data before it, so that frames are in one piece.
            let (target, end) = (self.open.end, self.sealed + length);
            let source = self.sealed + HEADER_BYTES - target;
            let (nonce, header) = (self.key.nonce(), Aad::from(header));
            let record = &mut self.buffer[target..end];
            let opened = self.key.key.open_within(nonce, header, record, source..);
            let content =
                opened.map_err(|_| invalid("a record that the peer has not encrypted"))?;
            self.sealed = end;
            let last = content.iter().rposition(|byte| *byte != 0);
            let last = last.ok_or_else(|| invalid("a record without a type"))?;
            match content[last] {
                DATA => {
                    self.open.end += last;
                    return Ok(true);
                }
                HANDSHAKE => {
                    let messages = content[..last].to_vec();
                    self.follow(&messages)?;
                }
                ALERT => {
                    return Err(match content[..last] {
                        [_, code] if code != CLOSE_NOTIFY => {
                            failed(Error::AlertReceived(code.into()))
                        }
                        _ => io::ErrorKind::UnexpectedEof.into(),
                    });
                }
                _ => return Err(invalid("a record of an unknown type")),
            }
        }
    }

    fn follow(&mut self, mut messages: &[u8]) -> io::Result<()> {
        while let Some((&[kind, a, b, c], rest)) = messages.split_first_chunk() {
            let length = usize::try_from(u32::from_be_bytes([0, a, b, c])).unwrap_or(usize::MAX);
            let (body, rest) = rest
                .split_at_checked(length)
                .ok_or_else(|| invalid("a message that is cut off"))?;
            match (kind, body) {
                // Links are rare, so each does a whole handshake.
                (NEW_SESSION_TICKET, _) => {}
                // The next message would belong to the next key.
                (KEY_UPDATE, [asks @ 0..=1]) if rest.is_empty() => {
                    self.key = self.renewal.key(Direction::Received)?;
                    if *asks == 1 {
                        self.renewal.is_asked_for.store(true, Ordering::Relaxed);
                    }
                }
                _ => return Err(invalid("an unexpected message of a handshake")),
            }
            messages = rest;
        }
        match messages {
            [] => Ok(()),
            _ => Err(invalid("a message that is cut off")),
        }
    }

    /// Makes room for a read behind the received bytes.
    fn make_room(&mut self) {
        let sealed = self.buffer.len() - self.sealed;
        let is_empty = self.open.is_empty() && sealed == 0;
        if !is_empty && self.buffer.capacity() - self.buffer.len() >= READ_BYTES_MIN {
            return;
        }
        let open = self.open.len();
        self.buffer.copy_within(self.open.clone(), 0);
        self.buffer.copy_within(self.sealed.., open);
        self.buffer.truncate(open + sealed);
        self.buffer.reserve(READ_BYTES_MIN);
        (self.open, self.sealed) = (0..open, open);
    }
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
