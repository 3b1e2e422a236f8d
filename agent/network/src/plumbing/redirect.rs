//! Sends the name queries of a container that was started without Muster to the DNS server of its
//! network. The rule is in the container's own network namespace and disappears with it.
//!
//! Queries to the container itself are left alone. Docker Engine resolves those for its own names, and
//! passes the others on from within the container, where the rule finds them.

use std::{io, net::Ipv4Addr};

use tokio::runtime::Builder;

use super::nft;

const TABLE: &str = "muster-names";

/// Redirects the queries of the container with this first process. Replaces an earlier redirection.
/// `None` removes it.
pub async fn redirect_names(process: i32, to: Option<Ipv4Addr>) -> io::Result<()> {
    let work = move || {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(nft::run(&rules(to)))
    };
    crate::namespace::run_in(process, work).await
}

fn rules(to: Option<Ipv4Addr>) -> String {
    let remove = format!("add table ip {TABLE}\ndelete table ip {TABLE}\n");
    let Some(to) = to else { return remove };
    // The DNS server knows the container by its address in the network.
    format!(
        "{remove}table ip {TABLE} {{
  chain output {{
    type nat hook output priority -110;
    ip daddr != 127.0.0.0/8 meta l4proto {{ tcp, udp }} th dport 53 dnat to {to}
  }}
  chain postrouting {{
    type nat hook postrouting priority 90;
    ip daddr {to} meta l4proto {{ tcp, udp }} th dport 53 masquerade
  }}
}}
"
    )
}
