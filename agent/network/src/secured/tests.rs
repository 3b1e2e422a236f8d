//! Handshakes of links, with valid and with invalid peers.

use std::sync::Arc;

use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    pki_types::{PrivateKeyDer, ServerName},
};
use tokio::io::AsyncWriteExt;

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
    client.alpn_protocols = vec![b"frames".to_vec()];
    server.alpn_protocols = vec![b"frames".to_vec()];
    (Arc::new(client), Arc::new(server))
}

fn name() -> ServerName<'static> {
    ServerName::try_from("peer").expect("a name")
}

/// Returns both ends of a connection in memory, with room for this number of bytes in each direction.
pub(crate) async fn pair(room: usize) -> (TlsLink, TlsLink) {
    let (client, server) = configs();
    let (here, there) = tokio::io::duplex(room);
    let ends = tokio::try_join!(
        TlsLink::connect(here, client, name()),
        TlsLink::accept(there, server)
    );
    ends.expect("a handshake")
}

#[tokio::test]
async fn a_link_knows_the_protocol_and_the_peer() {
    let (client, server) = pair(5_000).await;
    assert_eq!(client.protocol(), Some(&b"frames"[..]));
    assert_eq!(server.protocol(), Some(&b"frames"[..]));
    assert!(client.certificates().is_some_and(|shown| shown.len() == 1));
    assert_eq!(server.certificates(), None);
}

#[tokio::test]
async fn both_ends_learn_why_a_handshake_fails() {
    let (_, server) = configs();
    let (client, _) = configs();
    let (here, there) = tokio::io::duplex(5_000);
    let (client, server) = tokio::join!(
        TlsLink::connect(here, client, name()),
        TlsLink::accept(there, server)
    );
    let cause = |result: io::Result<TlsLink>| result.expect_err("another root").to_string();
    assert!(cause(client).contains("certificate"));
    let server = cause(server);
    assert!(server.contains("alert"), "{server}");
}

/// The other peer keeps its connection open and waits.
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
        let check_error = async |result: io::Result<TlsLink>| {
            let error = result.expect_err("no TLS");
            let cause = error.get_ref().map(|cause| cause.is::<rustls::Error>());
            assert_eq!(cause, Some(true), "{text:?}: {error}");
        };
        let (here, mut there) = tokio::io::duplex(5_000);
        there
            .write_all(text.as_bytes())
            .await
            .expect("there is room");
        check_error(TlsLink::connect(here, Arc::clone(&client), name()).await).await;
        let (here, mut there) = tokio::io::duplex(5_000);
        there
            .write_all(text.as_bytes())
            .await
            .expect("there is room");
        check_error(TlsLink::accept(here, Arc::clone(&server)).await).await;
    }
}

#[tokio::test]
async fn a_handshake_that_is_cut_off_fails() {
    let (_, server) = configs();
    for text in [&b""[..], b"\x16\x03\x01\x00"] {
        let (here, mut there) = tokio::io::duplex(5_000);
        there.write_all(text).await.expect("there is room");
        there.shutdown().await.expect("an open stream");
        let result = TlsLink::accept(here, Arc::clone(&server)).await;
        assert_eq!(
            result.expect_err("an incomplete handshake").kind(),
            io::ErrorKind::UnexpectedEof
        );
    }
}

#[tokio::test]
async fn a_message_in_tiny_records_takes_limited_memory() {
    let (_, server) = configs();
    let (mut here, there) = tokio::io::duplex(5_000);
    // A client's first message that announces 65,000 bytes, each in a record of its own.
    let message = [1, 0, 0xfd, 0xe8].into_iter().chain([0; 60_000]);
    let records: Vec<u8> = message.flat_map(|byte| [22, 3, 1, 0, 1, byte]).collect();
    let send = async move { here.write_all(&records).await };
    let (accepted, sent) = tokio::join!(TlsLink::accept(there, server), send);
    let error = accepted.expect_err("there is no handshake");
    assert!(error.to_string().contains("buffer full"), "{error}");
    assert!(sent.is_err(), "the rest is not read");
}
