//! Proof that the advertised address of a joining host leads to it. The host has no certificate
//! yet. A manager connects to the address and must read the word that the host has sent to it.

use std::{convert::Infallible, io, time::Duration};

use tokio::{io::AsyncWriteExt, net::TcpListener};

/// Timeout for one connection. A peer that does not accept a single line in this time is no
/// manager.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends `word` to every peer that connects, one after another, until the future is dropped.
pub(crate) async fn respond(listener: &TcpListener, word: &str) -> io::Result<Infallible> {
    loop {
        let (mut stream, _from) = listener.accept().await?;
        let said = async {
            stream.write_all(word.as_bytes()).await?;
            stream.shutdown().await
        };
        // Connections of strangers may break off. Only the manager's connection matters.
        drop(tokio::time::timeout(RESPONSE_TIMEOUT, said).await);
    }
}

#[cfg(test)]
mod tests {
    use tokio::{io::AsyncReadExt, net::TcpStream};

    use super::*;

    #[tokio::test]
    async fn every_caller_gets_the_word_even_after_a_broken_connection() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let word = "a word".to_owned();
        let client = async {
            drop(TcpStream::connect(address).await.unwrap());
            for _ in 0..2 {
                let mut received = String::new();
                TcpStream::connect(address)
                    .await
                    .unwrap()
                    .read_to_string(&mut received)
                    .await
                    .unwrap();
                assert_eq!(received, word);
            }
        };
        tokio::select! {
            finished = respond(&listener, &word) => panic!("{finished:?}"),
            () = client => {}
        }
    }
}
