//! Reads the TCP listeners of a container from the kernel's tables. Unlike a connection, that leaves no trace in the
//! server: some log each connection without a request, and MySQL blocks a host that makes many.

use std::{
    fs::File,
    io::{self, BufRead, BufReader},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

/// The state `TCP_LISTEN` in the kernel's tables of sockets.
const LISTEN: &str = "0A";

/// Returns the listeners in the network namespace of the process.
pub(crate) async fn of_process(process: u32) -> io::Result<Vec<SocketAddr>> {
    let reading = tokio::task::spawn_blocking(move || -> io::Result<Vec<SocketAddr>> {
        let mut listeners = read(File::open(format!("/proc/{process}/net/tcp"))?);
        // A kernel without IPv6 has no such table.
        if let Ok(table) = File::open(format!("/proc/{process}/net/tcp6")) {
            listeners.extend(read(table));
        }
        Ok(listeners)
    });
    reading.await.map_err(io::Error::other)?
}

/// A table begins with a heading and the listeners. The connections after them can be many.
fn read(table: impl io::Read) -> Vec<SocketAddr> {
    let lines = BufReader::new(table).lines().skip(1);
    lines.map_while(|line| listener(&line.ok()?)).collect()
}

/// The kernel prints each 32-bit word of an address as a number in the host's byte order.
fn listener(line: &str) -> Option<SocketAddr> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let &[_, local, _, LISTEN, ..] = fields.as_slice() else {
        return None;
    };
    let (digits, port) = local.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..digits.len()).step_by(8) {
        let word = u32::from_str_radix(digits.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let address: IpAddr = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(octets) => Ipv4Addr::from(octets).into(),
        Err(_) => Ipv6Addr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?).into(),
    };
    Some(SocketAddr::new(
        address.to_canonical(),
        u16::from_str_radix(port, 16).ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listeners_are_read() {
        for (local, state, expected) in [
            ("00000000:1538", "0A", Some("0.0.0.0:5432")),
            (
                "00000000000000000000000000000000:0CEA",
                "0A",
                Some("[::]:3306"),
            ),
            ("00000000:1538", "01", None),
            ("0100007F:6989", "0A", Some("127.0.0.1:27017")),
            (
                "00000000000000000000000001000000:1538",
                "0A",
                Some("[::1]:5432"),
            ),
            (
                "0000000000000000FFFF00000100007F:1538",
                "0A",
                Some("127.0.0.1:5432"),
            ),
        ] {
            let table =
                format!("sl local_address rem_address st\n 0: {local} 00000000:0000 {state} 0:0\n");
            let found = read(table.as_bytes()).first().map(SocketAddr::to_string);
            assert_eq!(found.as_deref(), expected, "{table}");
        }
    }
}
