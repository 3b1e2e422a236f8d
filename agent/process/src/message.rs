//! A message is a length of 4 bytes and JSON.

use std::io;

use serde::{Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Maximum size of a message. It fits networks with many thousands of tasks.
const MESSAGE_BYTES_MAX: u32 = 64 << 20;

pub async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    let text = serde_json::to_vec(message).map_err(io::Error::other)?;
    let length = u32::try_from(text.len())
        .ok()
        .filter(|length| *length <= MESSAGE_BYTES_MAX)
        .ok_or_else(|| io::Error::other("the message is too long"))?;
    stream.write_all(&length.to_be_bytes()).await?;
    stream.write_all(&text).await?;
    stream.flush().await
}

pub async fn receive<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    parse(&receive_text(stream).await?)
}

pub fn parse<T: DeserializeOwned>(text: &[u8]) -> io::Result<T> {
    serde_json::from_slice(text).map_err(io::Error::other)
}

pub async fn receive_text(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::Error::other("the message is too long"));
    }
    let mut text = Vec::new();
    stream.take(length.into()).read_to_end(&mut text).await?;
    if text.len() < usize::try_from(length).unwrap_or(usize::MAX) {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn messages_arrive_as_they_were_sent() {
        let (mut here, mut there) = tokio::io::duplex(64);
        let words = vec!["more than the buffer holds".to_owned(); 10];
        let (sent, received) =
            tokio::join!(send(&mut here, &words), receive::<Vec<String>>(&mut there));
        sent.unwrap();
        assert_eq!(received.unwrap(), words);
        here.write_all(&u32::MAX.to_be_bytes()).await.unwrap();
        assert!(receive::<Vec<String>>(&mut there).await.is_err());
        drop(here);
        assert!(receive::<Vec<String>>(&mut there).await.is_err());
    }
}
