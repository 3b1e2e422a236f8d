//! Finds out which user has opened a connection to the loopback address.
//!
//! A password would have to reach docker in its arguments, which every user can read, or in the user's own
//! configuration. The kernel's table of sockets needs neither.

use std::{
    fs::File,
    io::{BufRead, BufReader},
    net::SocketAddr,
};

/// The state `TCP_ESTABLISHED`. The table shows root as the owner of a socket that its process has closed.
const ESTABLISHED: &str = "01";
/// A read of the table can miss a socket while others are closed.
const READS_MAX: usize = 3;

/// Returns whether root or this process's user owns the client's end of a connection. This function blocks.
pub(super) fn is_trusted(client: SocketAddr, server: SocketAddr) -> bool {
    let user = nix::unistd::geteuid().as_raw();
    for _ in 0..READS_MAX {
        if let Ok(table) = File::open("/proc/net/tcp")
            && let Some(owner) = owner(BufReader::new(table), client, server)
        {
            return owner == 0 || owner == user;
        }
    }
    false
}

fn owner(table: impl BufRead, client: SocketAddr, server: SocketAddr) -> Option<u32> {
    let client = table_form(client)?;
    let server = table_form(server)?;
    for line in table.lines().map_while(Result::ok) {
        let fields: Vec<&str> = line.split_whitespace().collect();
        if let [_, local, remote, state, _, _, _, user, _, inode, ..] = fields[..]
            && local == client
            && remote == server
            && state == ESTABLISHED
            && inode != "0"
        {
            return user.parse().ok();
        }
    }
    None
}

fn table_form(address: SocketAddr) -> Option<String> {
    let SocketAddr::V4(address) = address else {
        return None;
    };
    let host = u32::from_ne_bytes(address.ip().octets());
    Some(format!("{host:08X}:{:04X}", address.port()))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_owner_is_that_of_the_clients_open_socket() {
        let client = SocketAddr::from(([127, 0, 0, 1], 40_000));
        let server = SocketAddr::from(([127, 0, 0, 1], 61_437));
        let from = table_form(client).unwrap();
        let to = table_form(server).unwrap();
        let accepted = format!("0: {to} {from} 01 0:0 00:0 0 1000 0 71 1\n");
        for (rest, expected) in [
            ("01 0:0 00:0 0 1001 0 72 1", Some(1001)),
            ("05 0:0 03:0 0 0 0 0 3", None),
            ("01 0:0 00:0 0 0 0 0 1", None),
        ] {
            let table = format!("{accepted}1: {from} {to} {rest}\n");
            assert_eq!(owner(table.as_bytes(), client, server), expected, "{rest}");
        }
    }

    #[test]
    fn a_connection_of_this_user_is_trusted_and_an_unknown_one_is_not() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        assert!(is_trusted(stream.local_addr().unwrap(), server));
        assert!(!is_trusted(SocketAddr::from(([127, 0, 0, 1], 1)), server));
    }
}
