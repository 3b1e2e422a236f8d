//! Reads the header of the PROXY protocol, in version 1 or 2, and no byte after it.

use std::net::IpAddr;

use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt};

const V1_BYTES_MAX: usize = 107;

/// Returns the client's address and the port that it has connected to, or `None` for an invalid header. The proxy's own
/// connections have those of `direct`.
pub(super) async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    direct: (IpAddr, u16),
) -> Option<(IpAddr, u16)> {
    // Version 2 has its length after these bytes, and version 1 is longer.
    let mut header = vec![0; 14];
    stream.read_exact(&mut header).await.ok()?;
    if header.starts_with(v2::PROTOCOL_PREFIX) {
        let length = stream.read_u16().await.ok()?;
        header.extend(length.to_be_bytes());
        stream
            .take(length.into())
            .read_to_end(&mut header)
            .await
            .ok()?;
        let header = v2::Header::try_from(&header[..]).ok()?;
        return Some(match (header.command, header.addresses) {
            (v2::Command::Proxy, v2::Addresses::IPv4(pair)) => {
                (pair.source_address.into(), pair.destination_port)
            }
            (v2::Command::Proxy, v2::Addresses::IPv6(pair)) => {
                (pair.source_address.to_canonical(), pair.destination_port)
            }
            (_, _) => direct,
        });
    }
    while !header.ends_with(b"\n") && header.len() < V1_BYTES_MAX {
        header.push(stream.read_u8().await.ok()?);
    }
    Some(match v1::Header::try_from(&header[..]).ok()?.addresses {
        v1::Addresses::Tcp4(pair) => (pair.source_address.into(), pair.destination_port),
        v1::Addresses::Tcp6(pair) => (pair.source_address.to_canonical(), pair.destination_port),
        v1::Addresses::Unknown => direct,
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn fuzz_proxy_headers() {
        let samples: [&[u8]; 4] = [
            b"PROXY TCP4 192.0.2.1 192.0.2.2 4000 80\r\nGET /",
            b"PROXY TCP6 fd00::1 fd00::2 4000 443\r\nGET /",
            b"PROXY UNKNOWN\r\nGET /",
            b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0caaaabbbbccddGET /",
        ];
        muster_fuzz::bytes(&samples, |input| {
            let mut rest = input;
            let direct = (IpAddr::from([192, 0, 2, 9]), 80);
            let client = read(&mut rest, direct)
                .now_or_never()
                .expect("a slice is ready");
            assert!(
                input.starts_with(v2::PROTOCOL_PREFIX) || input.len() - rest.len() <= V1_BYTES_MAX
            );
            client.is_some() && rest == b"GET /"
        });
    }
}
