//! The handshake of rustls on a socket.
//!
//! rustls gets one record at a time. The records after the handshake are left to the caller, also if
//! they have arrived together with the last one of the handshake.

use std::{io, ops::RangeInclusive};

use rustls::{
    pki_types::CertificateDer,
    unbuffered::{
        ConnectionState, EncodeError, EncodeTlsData, UnbufferedConnectionCommon, UnbufferedStatus,
    },
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Duplex, records::HEADER_BYTES};

/// Types of records in TLS.
const KINDS: RangeInclusive<u8> = 20..=24;
/// Maximum size of a record before the application's data. rustls accepts no larger one.
const RECORD_BYTES_MAX: usize = HEADER_BYTES + (1 << 14) + 2_048;
/// Maximum size of the records of one unfinished message. Anybody who reaches the port can send them,
/// and rustls leaves this limit to its caller. Certificates of a node take a few kilobytes.
pub(super) const UNFINISHED_BYTES_MAX: usize = 64 << 10;

/// What the peer has shown.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) protocol: Option<Vec<u8>>,
    pub(super) certificates: Option<Vec<CertificateDer<'static>>>,
}

/// Method of rustls that looks at received records and tells what to do next.
type Process<Data> = for<'c, 'i> fn(
    &'c mut UnbufferedConnectionCommon<Data>,
    &'i mut [u8],
) -> UnbufferedStatus<'c, 'i, Data>;

enum Next {
    Process,
    Send,
    Receive,
    End,
}

/// Does the handshake. Returns the bytes that have arrived after it, too.
pub(super) async fn shake<Data>(
    socket: &mut Box<dyn Duplex>,
    connection: &mut UnbufferedConnectionCommon<Data>,
    process: Process<Data>,
) -> io::Result<(Peer, Vec<u8>)> {
    let (mut received, mut sent) = (Vec::new(), Vec::new());
    // Number of received bytes that rustls may look at.
    let mut shown = 0;
    let mut failure = None;
    loop {
        // After an error, rustls only has an alert for the peer.
        if failure.is_some() && !connection.wants_write() {
            break;
        }
        let UnbufferedStatus { discard, state } = process(connection, &mut received[..shown]);
        let next = match state {
            Ok(ConnectionState::EncodeTlsData(data)) => {
                encode(data, &mut sent)?;
                Next::Process
            }
            Ok(ConnectionState::TransmitTlsData(data)) => {
                data.done();
                Next::Send
            }
            Ok(ConnectionState::BlockedHandshake) => Next::Receive,
            Ok(ConnectionState::WriteTraffic(_)) => Next::End,
            Ok(_) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) => {
                failure = Some(failed(error));
                Next::Process
            }
        };
        received.drain(..discard);
        shown -= discard;
        match next {
            Next::Process => {}
            Next::Send => {
                socket.write_all(&sent).await?;
                sent.clear();
            }
            Next::Receive if shown > UNFINISHED_BYTES_MAX => {
                let text = "a message of the handshake is too large";
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            Next::Receive => shown += receive(socket, &mut received, shown).await?,
            Next::End => break,
        }
    }
    if let Some(failure) = failure {
        // This tells the peer the reason. It may have gone.
        let _ = socket.write_all(&sent).await;
        return Err(failure);
    }
    let peer = Peer {
        protocol: connection.alpn_protocol().map(<[u8]>::to_vec),
        certificates: connection.peer_certificates().map(|all| {
            all.iter()
                .cloned()
                .map(CertificateDer::into_owned)
                .collect()
        }),
    };
    received.drain(..shown);
    Ok((peer, received))
}

/// Other code looks for the error of rustls inside, like in errors of `tokio-rustls`.
pub(super) fn failed(error: rustls::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

fn encode<Data>(mut data: EncodeTlsData<'_, Data>, sent: &mut Vec<u8>) -> io::Result<()> {
    let start = sent.len();
    // The first attempt tells the size.
    if let Err(EncodeError::InsufficientSize(missing)) = data.encode(&mut []) {
        sent.resize(start + missing.required_size, 0);
        data.encode(&mut sent[start..]).map_err(io::Error::other)?;
    }
    Ok(())
}

/// Waits for the whole record that begins at `start`, and returns its length.
async fn receive(
    socket: &mut Box<dyn Duplex>,
    received: &mut Vec<u8>,
    start: usize,
) -> io::Result<usize> {
    loop {
        let rest = &received[start..];
        if let Some(&[kind, major, _, high, low]) = rest.first_chunk::<HEADER_BYTES>() {
            let length = HEADER_BYTES + usize::from(u16::from_be_bytes([high, low]));
            let is_record = KINDS.contains(&kind) && major == 3 && length <= RECORD_BYTES_MAX;
            // rustls explains what is wrong with other bytes.
            if !is_record || rest.len() >= length {
                return Ok(rest.len().min(length));
            }
        }
        if socket.read_buf(received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
