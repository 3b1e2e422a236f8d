//! Names that the container knows: entries of its hosts file, and the settings of its resolver. They
//! become lines of files, so none may contain a line break.

use super::super::{Result, ValidationError, count};
use crate::{
    container::ContainerSpec,
    parse::{self, QuotedInput, is_dns_name},
};

/// Enough for every database and every host of a small network.
const HOSTS_MAX: usize = 256;
/// Resolvers read at most three DNS servers and six search domains.
const SERVERS_MAX: usize = 8;
const SEARCH_MAX: usize = 6;
const OPTIONS_MAX: usize = 16;

pub(super) fn check(container: &ContainerSpec) -> Result {
    let field = "task.container.hosts";
    count(
        field,
        "names with an address",
        container.hosts.len(),
        HOSTS_MAX,
    )?;
    for host in &container.hosts {
        parse::host_entry(host).map_err(|error| ValidationError {
            field: field.to_owned(),
            text: error.to_string(),
        })?;
    }
    let dns = &container.dns;
    let field = "task.container.dns";
    count(field, "DNS servers", dns.servers.len(), SERVERS_MAX)?;
    count(field, "search domains", dns.search.len(), SEARCH_MAX)?;
    count(field, "resolver options", dns.options.len(), OPTIONS_MAX)?;
    // A single dot stands for no search domain, as in docker.
    let is_domain = |domain: &&String| *domain == "." || is_dns_name(domain.trim_end_matches('.'));
    if let Some(domain) = dns.search.iter().find(|domain| !is_domain(domain)) {
        return Err(ValidationError::new(
            field,
            format!("{} is not a search domain", QuotedInput(domain)),
            "write it like example.org, or . for none",
        ));
    }
    let is_option = |option: &&String| {
        !option.is_empty()
            && option
                .bytes()
                .all(|b| b.is_ascii_graphic() && b != b'#' && b != b';')
    };
    match dns.options.iter().find(|option| !is_option(option)) {
        None => Ok(()),
        Some(option) => Err(ValidationError::new(
            field,
            format!("{} is not a resolver option", QuotedInput(option)),
            "write it like timeout:2; `man resolv.conf` lists them",
        )),
    }
}
