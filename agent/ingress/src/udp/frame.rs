//! Datagrams in a stream between two nodes. Each has its length in front, as 16 bits.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

pub(super) async fn write(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    // In one piece so that an encrypted stream makes one record of it.
    let mut frame = Vec::with_capacity(2 + bytes.len());
    frame.extend_from_slice(&length.to_be_bytes());
    frame.extend_from_slice(bytes);
    stream.write_all(&frame).await?;
    stream.flush().await
}

pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut bytes = vec![0; length.into()];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn datagrams_arrive_as_they_were_sent(sent in vec(vec(any::<u8>(), 0..300), 0..20)) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
            runtime.block_on(async {
                let mut stream = Vec::new();
                for datagram in &sent {
                    write(&mut stream, datagram).await.expect("it fits");
                }
                let mut stream = &stream[..];
                for datagram in &sent {
                    assert_eq!(&read(&mut stream).await.expect("it is complete"), datagram);
                }
                assert!(read(&mut stream).await.is_err(), "EOF");
            });
        }
    }

    #[tokio::test]
    async fn the_largest_datagram_fits_and_a_larger_one_is_an_error() {
        let mut stream = Vec::new();
        write(&mut stream, &[7; 65_535]).await.expect("it fits");
        assert_eq!(read(&mut &stream[..]).await.expect("whole").len(), 65_535);
        assert!(write(&mut stream, &[7; 65_536]).await.is_err());
    }
}
