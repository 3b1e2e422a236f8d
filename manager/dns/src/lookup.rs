//! Queries to DNS servers. They use TCP, so a lost datagram cannot pass for a server that is down.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use futures_util::{
    FutureExt,
    future::{OptionFuture, join_all, select_ok},
};
use hickory_net::{
    client::{Client, ClientHandle},
    runtime::TokioRuntimeProvider,
    tcp::TcpClientStream,
    xfer::DnsMultiplexer,
};
use hickory_proto::{
    op::ResponseCode,
    rr::{DNSClass, Name, RData, Record, RecordType},
};
use muster_types::dns::DnsZone;
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};
use tokio_util::task::AbortOnDropHandle;

use crate::{DnsError, one_line};

pub const PORT: u16 = 53;
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Includes the lookup of the server's name.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum number of a zone's DNS servers, and of the addresses of each.
const SERVERS_MAX: usize = 8;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

pub(crate) fn canonical(name: &str) -> String {
    one_line(&name.trim_end_matches('.').to_ascii_lowercase())
}

async fn within<T>(
    limit: Duration,
    server: String,
    work: impl Future<Output = Result<T, AnyError>>,
) -> Result<T, DnsError> {
    let result = timeout(limit, work)
        .await
        .unwrap_or_else(|_elapsed| Err("timed out".into()));
    result.map_err(|error| DnsError::Unreachable {
        server,
        detail: one_line(&error.to_string()),
    })
}

/// Returns the address of `host:port` that accepts a connection first.
pub(crate) async fn reachable(server: &str) -> Result<SocketAddr, DnsError> {
    within(CONNECT_TIMEOUT, server.to_owned(), async {
        let attempts: Vec<_> = lookup_host(server)
            .await?
            .map(|address| TcpStream::connect(address).boxed())
            .collect();
        if attempts.is_empty() {
            return Err("it has no address".into());
        }
        Ok(select_ok(attempts).await?.0.peer_addr()?)
    })
    .await
}

/// Returns the name's own records, without those behind an alias.
async fn query(server: SocketAddr, name: &str, kind: RecordType) -> Result<Vec<Record>, DnsError> {
    within(QUERY_TIMEOUT, server.to_string(), async {
        let name = Name::from_ascii(format!("{name}."))?;
        let (stream, sender) =
            TcpClientStream::new(server, None, None, TokioRuntimeProvider::new());
        let (mut client, driver) =
            Client::<TokioRuntimeProvider>::from_sender(DnsMultiplexer::new(stream.await?, sender));
        let _driver = AbortOnDropHandle::new(tokio::spawn(driver));
        let response = client.query(name.clone(), DNSClass::IN, kind).await?;
        if kind == RecordType::SOA
            && [ResponseCode::Refused, ResponseCode::NotAuth].contains(&response.response_code)
        {
            return Ok(Vec::new());
        }
        if ![ResponseCode::NoError, ResponseCode::NXDomain].contains(&response.response_code) {
            return Err(response.response_code.to_string().into());
        }
        Ok(response
            .answers
            .iter()
            .filter(|record| record.name == name && record.record_type() == kind)
            .cloned()
            .collect())
    })
    .await
}

/// Returns the named server, or else the first one of the host that can be reached.
async fn resolver(named: Option<&String>) -> Result<SocketAddr, DnsError> {
    if let Some(server) = named {
        return reachable(server).await;
    }
    let file = tokio::fs::read_to_string("/etc/resolv.conf")
        .await
        .unwrap_or_default();
    let ips = file.lines().filter_map(|line| {
        line.strip_prefix("nameserver")?
            .split_whitespace()
            .next()?
            .parse()
            .ok()
    });
    for ip in ips.into_iter().collect::<Vec<IpAddr>>() {
        if let Ok(address) = reachable(&SocketAddr::new(ip, PORT).to_string()).await {
            return Ok(address);
        }
    }
    Err(DnsError::Unreachable {
        server: "the resolver in /etc/resolv.conf".to_owned(),
        detail: "the zone has no resolver".to_owned(),
    })
}

async fn targets(
    server: SocketAddr,
    name: &str,
    kind: RecordType,
) -> Result<Vec<String>, DnsError> {
    let targets = query(server, name, kind)
        .await?
        .into_iter()
        .filter_map(|record| match record.data {
            RData::CNAME(target) => Some(canonical(&target.0.to_ascii())),
            RData::NS(target) => Some(canonical(&target.0.to_ascii())),
            _ => None,
        });
    Ok(targets.take(SERVERS_MAX).collect())
}

async fn ips(server: SocketAddr, name: &str) -> Result<BTreeMap<IpAddr, Duration>, DnsError> {
    let (ipv4, ipv6) = tokio::try_join!(
        query(server, name, RecordType::A),
        query(server, name, RecordType::AAAA)
    )?;
    let records = ipv4.iter().chain(&ipv6);
    Ok(records
        .filter_map(|record| {
            Some((
                record.data.ip_addr()?,
                Duration::from_secs(record.ttl.into()),
            ))
        })
        .collect())
}

/// Checks the servers that the settings of a zone name.
pub async fn check(zone: &DnsZone) -> Result<(), DnsError> {
    if let Some(resolver) = &zone.resolver {
        reachable(resolver).await?;
    }
    if let Some(server) = &zone.server
        && query(reachable(server).await?, &zone.name, RecordType::SOA)
            .await?
            .is_empty()
    {
        return Err(DnsError::NoSuchZone {
            server: server.clone(),
            zone: zone.name.clone(),
        });
    }
    Ok(())
}

/// Returns the target of a CNAME record outside the cluster's zones.
pub async fn alias(
    named_resolver: Option<&String>,
    name: &str,
) -> Result<Option<String>, DnsError> {
    Ok(
        targets(resolver(named_resolver).await?, name, RecordType::CNAME)
            .await?
            .pop(),
    )
}

/// The authoritative servers of a zone. One that does not respond is left out of the results, as resolvers skip it too.
#[derive(Debug)]
pub struct ZoneServers(Vec<(String, SocketAddr)>);

impl ZoneServers {
    pub async fn find(zone: &DnsZone) -> Result<Self, DnsError> {
        let primary = OptionFuture::from(zone.server.as_deref().map(reachable))
            .await
            .transpose()?;
        let resolver = resolver(zone.resolver.as_ref().or(zone.server.as_ref())).await?;
        let names = targets(primary.unwrap_or(resolver), &zone.name, RecordType::NS).await?;
        let found = join_all(names.into_iter().map(|name| async move {
            let mut all: Vec<_> = ips(resolver, &name)
                .await
                .unwrap_or_default()
                .into_keys()
                .collect();
            // The server of a zone knows no names outside of it.
            if all.is_empty()
                && let Ok(Ok(found)) =
                    timeout(QUERY_TIMEOUT, lookup_host((name.clone(), PORT))).await
            {
                all.extend(found.map(|address| address.ip()));
            }
            all.into_iter()
                .take(SERVERS_MAX)
                .map(|ip| (format!("{name} ({ip})"), (ip, PORT).into()))
                .collect::<Vec<_>>()
        }));
        let mut servers = found.await.concat();
        servers.extend(zone.server.clone().zip(primary));
        Ok(Self(servers))
    }

    async fn each<T, F: Future<Output = Result<T, DnsError>>>(
        &self,
        ask: impl Fn(SocketAddr) -> F,
    ) -> BTreeMap<String, T> {
        let queries: Vec<_> = self.0.iter().map(|(_, address)| ask(*address)).collect();
        let results = join_all(queries).await.into_iter().zip(&self.0);
        results
            .filter_map(|(result, (name, _))| Some((name.clone(), result.ok()?)))
            .collect()
    }

    /// Returns the addresses of the name at each server, with their TTLs.
    pub async fn ips(&self, name: &str) -> BTreeMap<String, BTreeMap<IpAddr, Duration>> {
        self.each(|server| ips(server, name)).await
    }

    /// Returns for each server whether the name exists only through a higher wildcard that leads somewhere.
    pub async fn synthesize(&self, name: &str) -> BTreeMap<String, bool> {
        // The name's own wildcard matches nothing below itself (RFC 4592, 2.2.1), so only a higher one can.
        let below = &format!("_muster-unused.*.{name}");
        self.each(|server| async move {
            let (ips, aliases) =
                tokio::try_join!(ips(server, below), query(server, below, RecordType::CNAME))?;
            Ok(!ips.is_empty() || !aliases.is_empty())
        })
        .await
    }

    /// Returns whether each server has this TXT value.
    pub async fn have_text(&self, name: &str, value: &str) -> BTreeMap<String, bool> {
        let is_it = |record: &Record| match &record.data {
            RData::TXT(text) => text.txt_data.concat() == value.as_bytes(),
            _ => false,
        };
        self.each(|server| async move {
            Ok(query(server, name, RecordType::TXT)
                .await?
                .iter()
                .any(is_it))
        })
        .await
    }
}
