//! Checks that a host is reachable at the address that it advertises. The host responds there with a
//! word that only it knows.
//!
//! The leader checks a host before it admits it, and a host checks itself before it begins a
//! cluster. The result is valid for this one connection only. It does not show that other nodes
//! reach the host from where they are.

use std::{io, time::Duration};

use muster_raft::platform::Network;
use tokio::{io::AsyncReadExt, time::timeout};

/// Maximum time from the first packet to the last byte: three times the cost of a lost packet.
const REACH_MAX: Duration = Duration::from_secs(4);

#[derive(Debug, thiserror::Error)]
pub enum ReachabilityError {
    #[error("no response in {} s", REACH_MAX.as_secs())]
    Silent,
    #[error("{0}")]
    Refused(io::Error),
    #[error("another host responds there")]
    Another,
}

/// Connects to `address`, reads the response, and compares it with `word`.
pub async fn check(
    network: &dyn Network,
    address: &str,
    word: &str,
) -> Result<(), ReachabilityError> {
    let received = async {
        let mut stream = network.connect(address).await?;
        let mut received = vec![0; word.len()];
        stream.read_exact(&mut received).await.map(|_| received)
    };
    match timeout(REACH_MAX, received).await {
        Err(_elapsed) => Err(ReachabilityError::Silent),
        Ok(Ok(received)) if received == word.as_bytes() => Ok(()),
        Ok(Ok(_)) => Err(ReachabilityError::Another),
        Ok(Err(why)) if why.kind() == io::ErrorKind::UnexpectedEof => {
            Err(ReachabilityError::Another)
        }
        Ok(Err(why)) => Err(ReachabilityError::Refused(why)),
    }
}

#[cfg(test)]
mod tests {
    use muster_raft::platform::network::HostNetwork;
    use tokio::{io::AsyncWriteExt, net::TcpListener};

    use super::*;

    async fn said(word: &'static [u8]) -> Result<(), ReachabilityError> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let host = async {
            listener
                .accept()
                .await
                .unwrap()
                .0
                .write_all(word)
                .await
                .unwrap()
        };
        tokio::join!(check(&HostNetwork, &address, "a word"), host).0
    }

    #[tokio::test]
    async fn only_a_host_that_responds_with_the_probe_is_accepted() {
        assert!(said(b"a word").await.is_ok());
        assert!(matches!(
            said(b"another").await,
            Err(ReachabilityError::Another)
        ));
        assert!(matches!(said(b"").await, Err(ReachabilityError::Another)));
    }

    #[tokio::test]
    async fn an_address_where_nobody_listens_is_not_reached() {
        let free = muster_lab::reserve_address().to_string();
        assert!(matches!(
            check(&HostNetwork, &free, "a word").await,
            Err(ReachabilityError::Refused(_))
        ));
    }
}
