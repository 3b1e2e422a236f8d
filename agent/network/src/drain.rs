//! Finds out when a leaving task may stop.
//!
//! Clients of other hosts still connect to the task until their host has learned of the stop. This host
//! sends such late connections on to another task. They close with the address of the leaving task, so
//! they hold it up like its own.

use std::net::Ipv4Addr;

use tracing::debug;

use crate::conntrack;

/// The drain of one task.
#[derive(Debug, Default)]
pub struct Drain {
    /// Number of late connections at the last check, including closed ones.
    late: Option<usize>,
    /// At the last check, no late connection was open or had come since the check before.
    has_no_late: bool,
    is_over: bool,
}

impl Drain {
    /// Returns the number of connections that hold the task up. It is at least one until no late
    /// connection has come between two checks. An unknown number counts as none.
    pub async fn check(&mut self, addresses: &[Ipv4Addr]) -> usize {
        // Each check costs time, and finished tasks can stay in the view for long.
        if self.is_over {
            return 0;
        }
        let mut open = 0;
        let mut late = 0;
        let mut late_open = 0;
        for &address in addresses {
            let sent_on = conntrack::sent_on_from(address).await.unwrap_or_default();
            late += sent_on.all;
            late_open += sent_on.open;
            open += sent_on.open + conntrack::connections_to(address).await.unwrap_or(0);
        }
        let may_come = self.late.replace(late) != Some(late);
        self.has_no_late = late_open == 0 && !may_come;
        // Connections can open while the closed ones are forgotten, so another check follows.
        self.is_over = open == 0 && !may_come && forget_closed(addresses).await == 0;
        open.max((!self.is_over).into())
    }

    /// Returns whether only the task's own connections are left.
    #[must_use]
    pub fn is_out_of_rotation(&self) -> bool {
        self.has_no_late
    }
}

async fn forget_closed(addresses: &[Ipv4Addr]) -> usize {
    let mut forgotten = 0;
    for address in addresses {
        match conntrack::forget_closed(*address).await {
            Ok(count) => forgotten += count,
            Err(error) => debug!(%error, %address, "cannot forget closed connections"),
        }
    }
    forgotten
}
