//! Reports when another process has removed interfaces or nftables rules so that they are repaired at
//! once. Firewalls do this whenever they read their settings again.

use std::{future::pending, io, time::Duration};

use rtnetlink::sys::{
    AsyncSocket, AsyncSocketExt, TokioSocket,
    protocols::{NETLINK_NETFILTER, NETLINK_ROUTE},
};
use tokio::time::{Instant, sleep, timeout_at};

// Numbers of `linux/rtnetlink.h`, `linux/netfilter/nfnetlink.h` and `nf_tables.h`.
const LINKS: u32 = 1;
const RULES: u32 = 7;
const LINK_REMOVED: u16 = 17;
const TABLE_REMOVED: u16 = (10 << 8) | 2;

/// Time in which further removals are awaited so that one check of the host covers them.
const SETTLE: Duration = Duration::from_millis(50);
/// Delay after an error so that a broken socket does not keep the CPU busy.
const ERROR_DELAY: Duration = Duration::from_secs(1);

/// Removals of interfaces and tables on this host, by whomever.
pub struct RemovalWatcher {
    links: Option<TokioSocket>,
    rules: Option<TokioSocket>,
    /// Part of the names of the tables that count.
    tables: &'static str,
}

impl std::fmt::Debug for RemovalWatcher {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("RemovalWatcher")
    }
}

impl RemovalWatcher {
    /// Watches the tables of host bridges. Interfaces go with each container, and other tables with each service.
    #[must_use]
    pub fn of_host_tables() -> Self {
        Self {
            links: None,
            tables: super::published::TABLE_PREFIX,
            ..Self::listen()
        }
    }

    /// Without the kernel's messages, damage is only found by the periodic checks.
    pub(crate) fn listen() -> Self {
        let open = |protocol, group| {
            let opened = subscribe(protocol, group);
            opened
                .inspect_err(|error| tracing::debug!(%error, "the kernel does not report changes"))
                .ok()
        };
        Self {
            links: open(NETLINK_ROUTE, LINKS),
            rules: open(NETLINK_NETFILTER, RULES),
            tables: "",
        }
    }

    /// Waits until something has been removed, and a moment longer, because the exit of one container
    /// removes several interfaces. After a dropped future, the host has to be checked.
    pub async fn next(&mut self) {
        self.one().await;
        let settled = Instant::now() + SETTLE;
        while timeout_at(settled, self.one()).await.is_ok() {}
    }

    async fn one(&mut self) {
        tokio::select! {
            () = removed(self.links.as_mut(), LINK_REMOVED, "") => {}
            () = removed(self.rules.as_mut(), TABLE_REMOVED, self.tables) => {}
        }
    }
}

fn subscribe(protocol: isize, group: u32) -> io::Result<TokioSocket> {
    let mut socket = TokioSocket::new(protocol)?;
    socket.socket_mut().bind_auto()?;
    socket.socket_mut().add_membership(group)?;
    Ok(socket)
}

async fn removed(socket: Option<&mut TokioSocket>, kind: u16, name: &str) {
    let Some(socket) = socket else {
        return pending().await;
    };
    loop {
        match socket.recv_from_full().await {
            Ok((datagram, _)) if !has(&datagram, kind) => {}
            Ok((datagram, _)) if !String::from_utf8_lossy(&datagram).contains(name) => {}
            Ok(_) => return,
            // Messages were lost.
            Err(_) => return sleep(ERROR_DELAY).await,
        }
    }
}

/// Returns whether one of the messages has the type.
fn has(mut datagram: &[u8], kind: u16) -> bool {
    while let Some((length, rest)) = datagram.split_first_chunk() {
        if rest.first_chunk().map(|kind| u16::from_ne_bytes(*kind)) == Some(kind) {
            return true;
        }
        let length = usize::try_from(u32::from_ne_bytes(*length)).unwrap_or(usize::MAX);
        let next = length.max(4).checked_next_multiple_of(4);
        datagram = next
            .and_then(|next| datagram.get(next..))
            .unwrap_or_default();
    }
    false
}
