//! Waits until the server in a container listens for clients from other hosts.
//!
//! The image of a database often sets up an empty volume with a temporary server, which has only a Unix socket or a
//! loopback address. A health check can pass against that server, and a dump must not be loaded into it.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use tokio::time::{Instant, sleep};

use crate::executor::{ContainerId, Executor};

/// Maximum wait. A service may expose a port on which it never listens.
const WAIT_MAX: Duration = Duration::from_mins(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The state `TCP_LISTEN` in the kernel's tables of sockets.
const LISTEN: &str = "0A";

/// Returns once the container listens, once its sockets cannot be read, or after [`WAIT_MAX`].
pub(super) async fn wait(executor: &dyn Executor, container: &ContainerId) {
    let deadline = Instant::now() + WAIT_MAX;
    let Ok(process) = executor.process(container).await else {
        return;
    };
    while Instant::now() < deadline {
        let Ok(ipv4) = fs::read_to_string(format!("/proc/{process}/net/tcp")) else {
            return;
        };
        // A kernel without IPv6 has no such table.
        let ipv6 = fs::read_to_string(format!("/proc/{process}/net/tcp6")).unwrap_or_default();
        if ipv4.lines().chain(ipv6.lines()).any(is_open_listener) {
            return;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Returns whether a line of a table of sockets shows a listener that is not bound to a loopback address.
fn is_open_listener(line: &str) -> bool {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let &[_, local, _, LISTEN, ..] = fields.as_slice() else {
        return false;
    };
    local_address(local).is_some_and(|address| !address.to_canonical().is_loopback())
}

/// Parses `ADDRESS:PORT`. The kernel prints each 32-bit word of the address as a number in the host's byte order.
fn local_address(field: &str) -> Option<IpAddr> {
    let (digits, _port) = field.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..digits.len()).step_by(8) {
        let word = u32::from_str_radix(digits.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    if let Ok(octets) = <[u8; 4]>::try_from(bytes.as_slice()) {
        return Some(Ipv4Addr::from(octets).into());
    }
    let octets = <[u8; 16]>::try_from(bytes.as_slice()).ok()?;
    Some(Ipv6Addr::from(octets).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listener_for_other_hosts_counts() {
        for (local, state, expected) in [
            ("00000000:1538", "0A", true),
            ("00000000000000000000000000000000:0CEA", "0A", true),
            ("00000000:1538", "01", false),
            ("0100007F:6989", "0A", false),
            ("00000000000000000000000001000000:1538", "0A", false),
            ("0000000000000000FFFF00000100007F:1538", "0A", false),
            ("local_address", "st", false),
        ] {
            let line = format!("   0: {local} 00000000:0000 {state} 00000000:00000000");
            assert_eq!(is_open_listener(&line), expected, "{line}");
        }
    }
}
