//! Reads the host's DNS servers from its `resolv.conf`.

use std::{
    fs::{self, File},
    io::{self, Read},
    net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6},
    path::Path,
};

/// Maximum number of bytes that are read. Real files have a few hundred.
const FILE_MAX: u64 = 64 * 1024;

/// Returns the DNS servers in the order of the file. A missing file has none.
pub(super) fn read(path: &Path, port: u16) -> io::Result<Vec<SocketAddr>> {
    let mut bytes = Vec::new();
    match File::open(path) {
        Ok(file) => file.take(FILE_MAX).read_to_end(&mut bytes)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    Ok(parse(&String::from_utf8_lossy(&bytes), port))
}

fn parse(text: &str, port: u16) -> Vec<SocketAddr> {
    let server = |line: &str| {
        let mut words = line.split_whitespace();
        let is_server = words.next() == Some("nameserver");
        let address = words.next().filter(|_| is_server)?;
        match address.split_once('%') {
            Some((address, scope)) => {
                let address: Ipv6Addr = address.parse().ok()?;
                Some(SocketAddrV6::new(address, port, 0, scope_id(scope)?).into())
            }
            None => Some(SocketAddr::new(address.parse::<IpAddr>().ok()?, port)),
        }
    };
    text.lines().filter_map(server).collect()
}

/// Returns the number of an interface, which is given by its name or its number.
fn scope_id(scope: &str) -> Option<u32> {
    if let Ok(number) = scope.parse() {
        return Some(number);
    }
    if scope.contains('/') {
        return None;
    }
    let number = fs::read_to_string(format!("/sys/class/net/{scope}/ifindex")).ok()?;
    number.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(text: &str) -> Vec<String> {
        parse(text, 53).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn only_lines_with_name_servers_count() {
        let text = "# nameserver 192.0.2.9\r\n; nameserver 192.0.2.8\r\nsearch example.com\r\n\
                    nameserver 192.0.2.1\r\n\tnameserver\t2001:db8::1 # second\n\
                    nameserver\nnameserver nonsense\nnameservers 192.0.2.7\noptions ndots:0\n\
                    nameserver 192.0.2.2";
        assert_eq!(
            servers(text),
            ["192.0.2.1:53", "[2001:db8::1]:53", "192.0.2.2:53"]
        );
    }

    #[test]
    fn link_local_servers_keep_their_interface() {
        assert_eq!(servers("nameserver fe80::1%7"), ["[fe80::1%7]:53"]);
        assert_eq!(servers("nameserver fe80::1%lo"), ["[fe80::1%1]:53"]);
        assert!(servers("nameserver fe80::1%../lo").is_empty());
        assert!(servers("nameserver fe80::1%missing0").is_empty());
    }

    #[test]
    fn a_missing_file_has_no_servers() {
        let dir = tempfile::tempdir().expect("a directory");
        let read = read(&dir.path().join("resolv.conf"), 53);
        assert!(read.expect("no error").is_empty());
    }
}
