//! The `resolv.conf` of containers.
//!
//! In networks, it names the node's own DNS server. Names then work while the engine is down, and the
//! engine's names stay out of the way. Other containers get the host's DNS servers, from Docker Engine
//! or from [`text_of_host`].

use std::{
    collections::hash_map::DefaultHasher,
    fs,
    hash::{Hash, Hasher},
    io::{self, Write},
    net::IpAddr,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use muster_files::{Durability, write_atomically};
use muster_types::{assignment::Assignment, container::DnsConfig};

const DIR: &str = "resolv";
const HOSTS_OWN: &str = "/etc/resolv.conf";
/// DNS servers behind the one that systemd runs on the host's loopback address.
const BEHIND_SYSTEMD: &str = "/run/systemd/resolve/resolv.conf";
/// Docker Engine has the same, for hosts without a DNS server that containers can reach.
const PUBLIC: &str = "nameserver 8.8.8.8\nnameserver 8.8.4.4\n";

/// Writes the file for a task, and returns its path. Returns `None` for tasks without networks, which
/// get the engine's file. Tasks with the same content share a file. The files are small and few, so
/// they stay until the node leaves its cluster. Blocking.
pub(super) fn write(dir: &Path, assignment: &Assignment) -> io::Result<Option<PathBuf>> {
    let Some(text) = text_in_network(assignment) else {
        return Ok(None);
    };
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    let dir = std::path::absolute(dir.join(DIR))?;
    let path = dir.join(format!("{:016x}.conf", hasher.finish()));
    if fs::read_to_string(&path).is_ok_and(|known| known == text) {
        return Ok(Some(path));
    }
    fs::create_dir_all(&dir)?;
    let temporary = format!("{:x}.new", rand::random::<u64>());
    write_atomically(&path, &temporary, 0o644, Durability::None, |file| {
        file.write_all(text.as_bytes())?;
        // Every user in a container reads it, whatever the umask is.
        file.set_permissions(fs::Permissions::from_mode(0o644))
    })?;
    Ok(Some(path))
}

/// Returns the content for a task in networks, and `None` for other tasks.
pub(super) fn text_in_network(assignment: &Assignment) -> Option<String> {
    let network = assignment.networks.first()?;
    let hosts_own = fs::read_to_string(HOSTS_OWN).unwrap_or_default();
    let dns = &assignment.template.spec.container.dns;
    Some(text(&network.gateway.to_string(), dns, &hosts_own))
}

/// Returns the content for a container without networks. `is_inside` says that the container has the
/// host's own network, and thereby its loopback address.
pub(super) fn text_of_host(dns: &DnsConfig, is_inside: bool) -> String {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let hosts_own = read(HOSTS_OWN);
    if is_inside && dns.is_empty() {
        return hosts_own;
    }
    let mut servers = reachable(&hosts_own, is_inside);
    if servers.is_empty() {
        servers = reachable(&read(BEHIND_SYSTEMD), is_inside);
    }
    if servers.is_empty() {
        servers = PUBLIC.to_owned();
    }
    outside_networks(&servers, dns, &hosts_own)
}

fn outside_networks(servers: &str, dns: &DnsConfig, hosts_own: &str) -> String {
    let servers = match dns.servers.as_slice() {
        [] => servers.to_owned(),
        own => own.iter().map(|ip| format!("nameserver {ip}\n")).collect(),
    };
    let search = match dns.search.as_slice() {
        [] => search_of(hosts_own),
        own => own.to_vec(),
    };
    let line = |word: &str, values: &[String]| match values {
        [] => String::new(),
        values if values == ["."] => String::new(),
        values => format!("{word} {}\n", values.join(" ")),
    };
    servers + &line("search", &search) + &line("options", &options(dns, hosts_own))
}

/// Returns the service's resolver options, or else those of the host.
fn options(dns: &DnsConfig, hosts_own: &str) -> Vec<String> {
    if !dns.options.is_empty() {
        return dns.options.clone();
    }
    let lines = hosts_own.lines().map(str::split_whitespace);
    let lines = lines.filter_map(|mut words| (words.next() == Some("options")).then_some(words));
    lines.flatten().map(str::to_owned).collect()
}

/// Returns the DNS servers that a container reaches. With a network of its own, it has neither the host's
/// loopback address nor IPv6.
fn reachable(resolv_conf: &str, is_inside: bool) -> String {
    let lines = resolv_conf.lines().filter_map(|line| {
        let address = line
            .trim()
            .strip_prefix("nameserver")?
            .split_whitespace()
            .next()?;
        let ip: IpAddr = address.parse().ok()?;
        (is_inside || ip.is_ipv4() && !ip.is_loopback()).then(|| format!("nameserver {ip}\n"))
    });
    lines.collect()
}

fn text(server: &str, dns: &DnsConfig, hosts_own: &str) -> String {
    let search = if dns.search.is_empty() {
        search_of(hosts_own)
    } else {
        dns.search.clone()
    };
    let search: Vec<&str> = search
        .iter()
        .map(String::as_str)
        .filter(|s| *s != ".")
        .collect();
    let mut text = format!("nameserver {server}\n");
    if !search.is_empty() {
        text.push_str(&format!("search {}\n", search.join(" ")));
    }
    // Names of services have no dots, and must not go to a search domain first.
    let mut own = options(dns, hosts_own);
    own.retain(|option| !option.starts_with("ndots:") || !dns.options.is_empty());
    let options = std::iter::once("ndots:0").chain(own.iter().map(String::as_str));
    let options: Vec<&str> = options.collect();
    text.push_str(&format!("options {}\n", options.join(" ")));
    text
}

/// Returns the search domains of the host, as the engine gives them to containers, too. The last
/// line counts.
fn search_of(resolv_conf: &str) -> Vec<String> {
    let mut lines = resolv_conf.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        let is_search = matches!(words.next(), Some("search" | "domain"));
        is_search.then(|| words.map(str::to_owned).collect())
    });
    lines.next_back().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_outside_of_networks_have_the_hosts_name_servers() {
        let own = "nameserver 127.0.0.53\nnameserver 10.0.0.2\nsearch a.example\n";
        let mut dns = DnsConfig::default();
        let text = |dns: &DnsConfig| outside_networks(&reachable(own, false), dns, own);
        assert_eq!(text(&dns), "nameserver 10.0.0.2\nsearch a.example\n");
        dns.servers = vec!["10.0.0.9".parse().unwrap()];
        dns.search = vec![".".into()];
        dns.options = vec!["timeout:1".into()];
        assert_eq!(text(&dns), "nameserver 10.0.0.9\noptions timeout:1\n");
        assert_eq!(reachable("nameserver 127.0.0.1\n", false), "");
    }

    #[test]
    fn the_nodes_name_server_is_the_only_one() {
        let own = "# comment\nnameserver 10.0.0.2\nsearch a.example b.example\r\n";
        let mut dns = DnsConfig::default();
        assert_eq!(
            text("10.9.0.1", &dns, own),
            "nameserver 10.9.0.1\nsearch a.example b.example\noptions ndots:0\n"
        );
        dns.search = vec![".".into()];
        dns.options = vec!["timeout:1".into()];
        assert_eq!(
            text("10.9.0.1", &dns, own),
            "nameserver 10.9.0.1\noptions ndots:0 timeout:1\n"
        );
    }

    #[test]
    fn containers_get_the_hosts_options_but_not_its_ipv6_servers() {
        let host =
            "nameserver fd00::1\nnameserver 10.0.0.2 # office\noptions edns0 timeout:1 ndots:5\n";
        let dns = DnsConfig::default();
        assert_eq!(
            outside_networks(&reachable(host, false), &dns, host),
            "nameserver 10.0.0.2\noptions edns0 timeout:1 ndots:5\n"
        );
        assert_eq!(
            text("10.64.0.1", &dns, host),
            "nameserver 10.64.0.1\noptions ndots:0 edns0 timeout:1\n"
        );
    }
}
