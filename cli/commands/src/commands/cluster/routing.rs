//! The cluster's settings for routes, in `cluster update` and `cluster inspect`.

use std::path::Path;

use clap::builder::BoolishValueParser;
use muster_proto::v1;
use serde_json::{Value, json};

use crate::{
    commands::cert, environment::CommandEnvironment, error::Error, flags::whole,
    format::lines::Lines,
};

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Routes")]
pub struct RoutingFlags {
    /// Order certificates with this contact, and accept the authority's terms; none stops it
    #[arg(long, value_name = "ADDRESS")]
    pub acme_email: Option<String>,
    /// Directory of the ACME authority; none stands for Let's Encrypt (default)
    #[arg(long, value_name = "URL")]
    pub acme_directory: Option<String>,
    /// PEM file with further roots for the connection to the authority, or none
    #[arg(long, value_name = "FILE")]
    pub acme_ca_file: Option<String>,
    /// External account binding as KEY_ID:HMAC_KEY, - for standard input, or none
    #[arg(long, value_name = "BINDING")]
    pub acme_eab: Option<String>,
    /// Port at which every node serves routes without TLS (default 80)
    #[arg(long, value_name = "PORT", value_parser = whole(1..=u16::MAX))]
    pub http_port: Option<u16>,
    /// Port at which every node serves routes with TLS (default 443)
    #[arg(long, value_name = "PORT", value_parser = whole(1..=u16::MAX))]
    pub https_port: Option<u16>,
    /// Subnets of proxies whose X-Forwarded headers count, separated by commas, or none
    #[arg(long, value_name = "SUBNETS")]
    pub trusted_proxies: Option<String>,
    /// Require the PROXY protocol from trusted proxies: true or false
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    pub proxy_protocol: Option<bool>,
    /// Log each request to agent/access.log in its node's data directory: true or false
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    pub access_log: Option<bool>,
    /// Serve the routers of services with the label traefik.enable=true: true or false
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    pub traefik_labels: Option<bool>,
    /// Ports for all further entry points in those labels, like secure=https,vpn=none, or none
    #[arg(long, value_name = "MAPPINGS")]
    pub traefik_entrypoints: Option<String>,
}

impl RoutingFlags {
    /// Returns `None` if no flag is given.
    pub(super) fn change(
        &self,
        environment: &dyn CommandEnvironment,
    ) -> Result<Option<v1::RoutingSettings>, Error> {
        let value = |flag: &Option<String>| {
            flag.clone()
                .map(|text| if text == "none" { String::new() } else { text })
        };
        let read_if = |is_file: bool, text: String| {
            if is_file {
                cert::read_text(Path::new(&text), environment)
            } else {
                Ok(text)
            }
        };
        let change = v1::RoutingSettings {
            http_port: self.http_port.map(Into::into),
            https_port: self.https_port.map(Into::into),
            trusted_proxies: value(&self.trusted_proxies).map(|list| {
                v1::routing_settings::Subnets {
                    subnets: list.split_terminator(',').map(str::to_owned).collect(),
                }
            }),
            proxy_protocol: self.proxy_protocol,
            access_log: self.access_log,
            traefik_labels: self.traefik_labels,
            traefik_entry_points: value(&self.traefik_entrypoints),
            acme_email: value(&self.acme_email),
            acme_directory: value(&self.acme_directory),
            acme_roots: value(&self.acme_ca_file)
                .map(|path| read_if(!path.is_empty(), path))
                .transpose()?,
            acme_binding: value(&self.acme_eab)
                .map(|text| read_if(text == "-", text))
                .transpose()?
                .map(|text| v1::FileContent { bytes: text.into() }),
        };
        Ok((change != v1::RoutingSettings::default()).then_some(change))
    }
}

pub(super) fn show(settings: &v1::RoutingSettings, shown: &mut Value, lines: &mut Lines) {
    let trusted = settings.trusted_proxies.clone().unwrap_or_default().subnets;
    *shown = json!({
        "HTTPPort": settings.http_port,
        "HTTPSPort": settings.https_port,
        "TrustedProxies": trusted,
        "ProxyProtocol": settings.proxy_protocol,
        "AccessLog": settings.access_log,
        "TraefikLabels": settings.traefik_labels,
        "TraefikEntryPoints": settings.traefik_entry_points,
        "ACMEEmail": settings.acme_email,
        "ACMEDirectory": settings.acme_directory,
        "ACMERoots": settings.acme_roots,
        "ACMEKeyID": settings.acme_binding.as_ref().map(|id| String::from_utf8_lossy(&id.bytes)),
    });
    let switch = |is_on| if is_on { "on" } else { "off" };
    lines
        .heading("Routes")
        .under(
            "Ports",
            format_args!("{}, {}", settings.http_port(), settings.https_port()),
        )
        .under("Trusted proxies", trusted.join(", "))
        .under("PROXY protocol", switch(settings.proxy_protocol()))
        .under("Access log", switch(settings.access_log()))
        .under("Traefik labels", switch(settings.traefik_labels()))
        .under("Entry points", settings.traefik_entry_points())
        .under("ACME directory", settings.acme_directory())
        .under("ACME email", settings.acme_email());
}
