//! `muster dns-zone`: the zones in which the cluster changes records.

use muster_proto::v1;
use muster_types::dns::{DnsProvider, check_name};

use super::cert::explain;
use crate::{
    context::{BatchOutcome, Context},
    error::Error,
    format::list::{Column, List, ListFlags},
};

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Command {
    /// Let the cluster change records in a zone, for addresses and wildcard certificates
    ///
    /// The leader writes and removes the TXT record _muster.ZONE as a test. For a known zone, the
    /// command replaces all settings.
    #[command(after_help = "Examples:
  muster dns-zone add example.com --provider cloudflare --credentials dns-token
  muster dns-zone add example.org --provider rfc2136 --server ns1.example.org --credentials tsig")]
    Add {
        /// Kind of the DNS provider: rfc2136, cloudflare, desec or digitalocean
        #[arg(long)]
        provider: DnsProvider,
        /// Secret that holds the API token, or the TSIG key for rfc2136
        #[arg(long, value_name = "SECRET")]
        credentials: String,
        /// Primary server that takes the updates of rfc2136
        #[arg(long, value_name = "HOST[:PORT]")]
        server: Option<String>,
        /// Resolver that sees the public DNS, if that of the managers does not
        #[arg(long, value_name = "HOST[:PORT]")]
        resolver: Option<String>,
        /// Name of the zone
        #[arg(value_name = "ZONE", value_parser = check_name)]
        name: String,
    },
    /// List the zones
    #[command(
        visible_alias = "list",
        after_help = "Examples:\n  muster dns-zone ls\n  muster dns-zone ls --format json"
    )]
    Ls(ListFlags),
    /// Remove zones from the cluster; their records stay
    #[command(
        visible_alias = "remove",
        after_help = "Examples:\n  muster dns-zone rm example.com\n  muster dns-zone rm example.com example.org"
    )]
    Rm {
        /// Names of the zones
        #[arg(required = true, value_name = "ZONE", value_parser = check_name)]
        names: Vec<String>,
    },
}

const COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("Provider", "PROVIDER"),
    Column::new("Server", "SERVER"),
    Column::new("Credentials", "CREDENTIALS"),
    Column::new("Paused", "PAUSED"),
    Column::on_request("Resolver", "RESOLVER"),
];

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    match command {
        Command::Add {
            provider,
            credentials,
            server,
            resolver,
            name,
        } => {
            let provider = v1::DnsProvider::from(provider).into();
            let zone = v1::DnsZone {
                name: name.clone(),
                provider,
                credentials,
                server,
                resolver,
                problem: None,
            };
            daemon.routes().add_dns_zone(zone).await?;
            context.out.line(name)
        }
        Command::Ls(shape) => {
            let zones = daemon
                .routes()
                .list_dns_zones(v1::ListDnsZonesRequest {})
                .await?
                .into_inner()
                .zones;
            context.out.warn(&problems(&zones));
            let rows = zones.into_iter().map(|zone| {
                let provider =
                    DnsProvider::try_from(zone.provider()).map_or("unknown", DnsProvider::as_str);
                vec![
                    zone.name,
                    provider.to_owned(),
                    zone.server.unwrap_or_default(),
                    zone.credentials,
                    zone.problem.is_some().to_string(),
                    zone.resolver.unwrap_or_default(),
                ]
            });
            shape.print(&List::new(COLUMNS, rows.collect()), context.out)
        }
        Command::Rm { names } => {
            let mut each = BatchOutcome::default();
            for name in names {
                let removed = daemon
                    .routes()
                    .remove_dns_zone(v1::DnsName { name: name.clone() })
                    .await;
                let shown = removed.map_err(Error::from).and_then(|removed| {
                    context.out.warn(&removed.get_ref().warnings);
                    context.out.line(name)
                });
                each.note(shown, context.out)?;
            }
            each.outcome()
        }
    }
}

pub(super) fn problems(zones: &[v1::DnsZone]) -> Vec<String> {
    zones
        .iter()
        .filter(|zone| zone.problem.is_some())
        .map(|zone| explain(zone.problem.as_ref()))
        .collect()
}
