//! Connections with both ends of this kind, and with one end of rustls alone.

use std::sync::Arc;

use proptest::{prelude::*, sample::Index};
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    pki_types::{PrivateKeyDer, ServerName},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::*;

fn configs() -> (Arc<ClientConfig>, Arc<ServerConfig>) {
    let made = rcgen::generate_simple_self_signed(["peer".to_owned()]).expect("a certificate");
    let certificate = made.cert.der().clone();
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let mut roots = RootCertStore::empty();
    roots.add(certificate.clone()).expect("a certificate");
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let versions = [&rustls::version::TLS13];
    let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&versions)
        .expect("TLS 1.3")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let mut server = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .expect("TLS 1.3")
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .expect("a key");
    client.enable_secret_extraction = true;
    server.enable_secret_extraction = true;
    client.alpn_protocols = vec![b"frames".to_vec()];
    server.alpn_protocols = vec![b"frames".to_vec()];
    (Arc::new(client), Arc::new(server))
}

fn name() -> ServerName<'static> {
    ServerName::try_from("peer").expect("a name")
}

/// Returns both ends of a connection in memory, with room for this number of bytes in each direction.
pub(crate) async fn pair(room: usize) -> (Secured, Secured) {
    let (client, server) = configs();
    let (here, there) = tokio::io::duplex(room);
    let ends = tokio::try_join!(
        Secured::connect(here, client, name()),
        Secured::accept(there, server)
    );
    ends.expect("a handshake")
}

async fn receive(from: &mut Secured, bytes: usize) -> Vec<u8> {
    while from.opener.data().len() < bytes {
        let received = from.opener.receive(&mut from.socket).await;
        received.expect("the peer sends more");
    }
    let data = from.opener.data()[..bytes].to_vec();
    from.opener.take(bytes);
    data
}

/// Exchanges data in both directions. rustls asks for new keys in between.
async fn converse(mut own: Secured, mut other: TlsStream<DuplexStream>) {
    assert_eq!(own.protocol(), Some(&b"frames"[..]));
    for (size, byte) in [1, 16_384, 16_385, 70_000, 200_000].into_iter().zip(1_u8..) {
        let data: Vec<u8> = (0..size).map(|at| byte.wrapping_mul(at as u8)).collect();
        let send = async {
            let sent = own.sealer.send(&mut own.socket, &mut data.clone()).await;
            sent.expect("the peer reads");
            receive(&mut own, size).await
        };
        let echo = async {
            let mut seen = vec![0; size];
            other.read_exact(&mut seen).await.expect("the whole data");
            match &mut other {
                TlsStream::Client(client) => client.get_mut().1.refresh_traffic_keys(),
                TlsStream::Server(server) => server.get_mut().1.refresh_traffic_keys(),
            }
            .expect("TLS 1.3");
            other.write_all(&seen).await.expect("the peer reads");
            other.flush().await.expect("the peer reads");
            seen
        };
        let (returned, seen) = tokio::join!(send, echo);
        assert!(seen == data && returned == data, "{size} bytes");
    }
}

#[tokio::test]
async fn a_client_understands_rustls() {
    let ((client, server), (here, there)) = (configs(), tokio::io::duplex(5_000));
    let accept = TlsAcceptor::from(server).accept(there);
    let ends = tokio::try_join!(Secured::connect(here, client, name()), accept);
    let (own, other) = ends.expect("a handshake");
    assert!(own.certificates().is_some_and(|shown| shown.len() == 1));
    converse(own, other.into()).await;
}

#[tokio::test]
async fn a_server_understands_rustls() {
    let ((client, server), (here, there)) = (configs(), tokio::io::duplex(5_000));
    // The client's first data arrives together with the end of its handshake.
    let connect = async {
        let mut stream = TlsConnector::from(client).connect(name(), here).await?;
        stream.write_all(b"early").await?;
        stream.flush().await?;
        Ok(stream)
    };
    let ends = tokio::try_join!(Secured::accept(there, server), connect);
    let (mut own, other) = ends.expect("a handshake");
    assert_eq!(receive(&mut own, 5).await, b"early");
    converse(own, other.into()).await;
}

#[tokio::test]
async fn both_ends_learn_why_a_handshake_fails() {
    let ((_, server), (client, _)) = (configs(), configs());
    let (here, there) = tokio::io::duplex(5_000);
    let (client, server) = tokio::join!(
        Secured::connect(here, client, name()),
        Secured::accept(there, server)
    );
    let cause = |ended: io::Result<Secured>| ended.expect_err("another root").to_string();
    assert!(cause(client).contains("certificate"));
    let server = cause(server);
    assert!(server.contains("alert"), "{server}");
}

/// The other program keeps its connection open and waits.
#[tokio::test]
async fn other_protocols_are_recognized_at_once() {
    let (client, server) = configs();
    for text in [
        "HTTP/1.1 400 Bad Request\r\n\r\n",
        "SSH-2.0-server\r\n",
        "220 mail ready\r\n",
        "N\u{7f}\u{7f}\u{7f}\u{7f}\u{7f}",
        "\u{16}\u{3}\u{1}\u{7f}\u{7f}\u{7f}",
    ] {
        let answer = async |ended: io::Result<Secured>| {
            let error = ended.expect_err("no TLS");
            let cause = error.get_ref().map(|cause| cause.is::<rustls::Error>());
            assert_eq!(cause, Some(true), "{text:?}: {error}");
        };
        let (here, mut there) = tokio::io::duplex(5_000);
        there
            .write_all(text.as_bytes())
            .await
            .expect("there is room");
        answer(Secured::connect(here, Arc::clone(&client), name()).await).await;
        let (here, mut there) = tokio::io::duplex(5_000);
        there
            .write_all(text.as_bytes())
            .await
            .expect("there is room");
        answer(Secured::accept(here, Arc::clone(&server)).await).await;
    }
}

#[tokio::test]
async fn a_handshake_that_is_cut_off_fails() {
    let (_, server) = configs();
    for text in [&b""[..], b"\x16\x03\x01\x00"] {
        let (here, mut there) = tokio::io::duplex(5_000);
        there.write_all(text).await.expect("there is room");
        there.shutdown().await.expect("an open stream");
        let ended = Secured::accept(here, Arc::clone(&server)).await;
        assert_eq!(
            ended.expect_err("no end").kind(),
            io::ErrorKind::UnexpectedEof
        );
    }
}

#[tokio::test]
async fn keys_are_replaced_in_time_on_both_sides_at_once() {
    let (mut one, mut other) = pair(5_000).await;
    // Before its first data, the client receives the server's tickets.
    let sent = other.sealer.send(&mut other.socket, &mut vec![0]).await;
    sent.expect("there is room");
    receive(&mut one, 1).await;
    for end in [&mut one, &mut other] {
        end.sealer.key.next = records::RENEWED_AFTER - 2;
        end.opener.key.next = records::RENEWED_AFTER - 2;
    }
    for byte in 0..5 {
        for (from, to) in [(0, 1), (1, 0)] {
            let mut ends = [&mut one, &mut other];
            let sender = &mut ends[from];
            let sent = sender
                .sealer
                .send(&mut sender.socket, &mut vec![byte; 10])
                .await;
            sent.expect("there is room");
            assert!(sender.sealer.key.next < records::RENEWED_AFTER + 1);
            assert_eq!(receive(ends[to], 10).await, [byte; 10]);
        }
    }
    assert!(one.sealer.key.next < 5 && other.sealer.key.next < 5);
}

/// A client learns only after its own handshake that the server refuses it.
#[tokio::test]
async fn alerts_have_their_reason() {
    let ((client, server), (here, there)) = (configs(), tokio::io::duplex(5_000));
    let accept = TlsAcceptor::from(server).accept(there);
    let ends = tokio::try_join!(Secured::connect(here, client, name()), accept);
    let (mut own, mut other) = ends.expect("a handshake");
    let mut garbage = Vec::new();
    let sealed = own.sealer.send(&mut garbage, &mut vec![1; 10]).await;
    sealed.expect("memory takes everything");
    garbage[9] ^= 1;
    own.socket.write_all(&garbage).await.expect("there is room");
    let refused = other.read_u8().await;
    assert!(refused.is_err());
    let end = own.opener.receive(&mut own.socket).await;
    let end = end.expect_err("an alert").to_string();
    assert!(end.contains("BadRecordMac"), "{end}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_changed_byte_ends_the_connection(
        data in prop::collection::vec(any::<u8>(), 1..40_000),
        at in any::<Index>(),
        change in 1..=u8::MAX,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.expect("a runtime").block_on(async {
            let (mut one, mut other) = pair(5_000).await;
            let mut sent = Vec::new();
            let sealed = one.sealer.send(&mut sent, &mut data.clone()).await;
            sealed.expect("memory takes everything");
            let at = at.index(sent.len());
            sent[at] ^= change;
            let mut rest = &sent[..];
            while other.opener.receive(&mut rest).await.is_ok() {}
            let opened = other.opener.data();
            prop_assert!(opened.len() < data.len() && data.starts_with(opened));
            Ok(())
        })?;
    }
}

#[tokio::test]
async fn a_message_in_tiny_records_takes_limited_memory() {
    let ((_, server), (mut here, there)) = (configs(), tokio::io::duplex(5_000));
    // A client's first message that announces 65,000 bytes, each in a record of its own.
    let message = [1, 0, 0xfd, 0xe8].into_iter().chain([0; 60_000]);
    let records: Vec<u8> = message.flat_map(|byte| [22, 3, 1, 0, 1, byte]).collect();
    assert!(records.len() > 2 * handshake::UNFINISHED_BYTES_MAX);
    let send = async move { here.write_all(&records).await };
    let (accepted, sent) = tokio::join!(Secured::accept(there, server), send);
    let error = accepted.expect_err("there is no handshake");
    assert!(error.to_string().contains("too large"), "{error}");
    assert!(sent.is_err(), "the rest is not read");
}
