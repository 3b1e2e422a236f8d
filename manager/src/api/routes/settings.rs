//! Converts and validates the settings of routes.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use muster_ca::{
    ClusterKey,
    routes::{self as ca, CertificateError},
};
use muster_proto::v1;
use muster_types::{
    file::SealedContent,
    parse::{self, QuotedInput},
    route::settings::{AcmeSettings, EntryPointPort, RoutingSettings},
    validate::LIST_MAX,
};

/// Maximum length of an address, a URL and a binding.
const VALUE_BYTES_MAX: usize = 1_024;

pub(super) fn to_wire(settings: &RoutingSettings) -> v1::RoutingSettings {
    let RoutingSettings {
        proxy,
        acme,
        traefik_labels,
        entry_points,
    } = settings.clone();
    let entry_points = entry_points
        .iter()
        .flatten()
        .map(|(name, port)| format!("{name}={}", port.as_str()));
    v1::RoutingSettings {
        http_port: Some(proxy.http_port.into()),
        https_port: Some(proxy.https_port.into()),
        trusted_proxies: Some(v1::routing_settings::Subnets {
            subnets: proxy.trusted_proxies.into_iter().map(Into::into).collect(),
        }),
        proxy_protocol: Some(proxy.proxy_protocol),
        access_log: Some(proxy.access_log),
        traefik_labels: Some(traefik_labels),
        traefik_entry_points: Some(entry_points.into_iter().collect::<Vec<_>>().join(",")),
        acme_email: Some(acme.email),
        acme_directory: Some(acme.directory),
        acme_roots: Some(acme.roots),
        acme_binding: acme
            .binding
            .map(|(id, _)| v1::FileContent { bytes: id.into() }),
    }
}

pub(super) fn changed(
    mut settings: RoutingSettings,
    change: v1::RoutingSettings,
    cluster_key: &ClusterKey,
) -> Result<RoutingSettings, CertificateError> {
    let RoutingSettings {
        proxy,
        acme,
        traefik_labels,
        entry_points,
    } = &mut settings;
    let port =
        |new: Option<u32>, old| new.map_or(old, |port| u16::try_from(port).unwrap_or_default());
    (proxy.http_port, proxy.https_port) = (
        port(change.http_port, proxy.http_port),
        port(change.https_port, proxy.https_port),
    );
    if proxy.ports().contains(&0) || proxy.http_port == proxy.https_port {
        return Err("HTTP and HTTPS need two different ports; use two from 1 to 65535".into());
    }
    if let Some(trusted) = change.trusted_proxies {
        if trusted.subnets.len() > LIST_MAX {
            return Err(format!(
                "there are more than {LIST_MAX} trusted proxies; name their subnets"
            )
            .into());
        }
        proxy.trusted_proxies = trusted
            .subnets
            .iter()
            .map(|subnet| parse::address_range(subnet))
            .collect::<Result<_, _>>()?;
    }
    proxy.proxy_protocol = change.proxy_protocol.unwrap_or(proxy.proxy_protocol);
    if proxy.proxy_protocol && proxy.trusted_proxies.is_empty() {
        return Err(
            "only trusted proxies may use the PROXY protocol; name them with --trusted-proxies, \
             or turn it off"
                .into(),
        );
    }
    proxy.access_log = change.access_log.unwrap_or(proxy.access_log);
    *traefik_labels = change.traefik_labels.unwrap_or(*traefik_labels);
    if let Some(list) = &change.traefik_entry_points {
        *entry_points = Some(read_entry_points(list)?);
    }
    let is_word = |text: &str| {
        (1..=VALUE_BYTES_MAX).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_graphic())
    };
    if let Some(email) = change.acme_email {
        if !email.is_empty()
            && !email
                .split_once('@')
                .is_some_and(|(user, host)| is_word(user) && parse::route_host(host).is_ok())
        {
            return Err(format!(
                "{} is not an email address; write one like ops@example.com",
                QuotedInput(&email)
            )
            .into());
        }
        acme.email = email;
    }
    match change.acme_directory.as_deref() {
        None => {}
        Some("") => acme.directory = AcmeSettings::default().directory,
        Some(url)
            if is_word(url) && url.starts_with("https://") && url.parse::<http::Uri>().is_ok() =>
        {
            url.clone_into(&mut acme.directory)
        }
        Some(url) => {
            return Err(format!(
                "{} is not a URL with https; name the authority's ACME directory",
                QuotedInput(url)
            )
            .into());
        }
    }
    if let Some(roots) = change.acme_roots {
        acme.roots = if roots.is_empty() {
            roots
        } else {
            ca::to_pem(&ca::certificates_in(&roots)?)
        };
    }
    if let Some(binding) = change.acme_binding {
        acme.binding = read_binding(
            &String::from_utf8_lossy(&binding.bytes),
            acme.binding.take(),
            cluster_key,
        )?;
    }
    Ok(settings)
}

fn read_entry_points(list: &str) -> Result<BTreeMap<String, EntryPointPort>, String> {
    let pairs = list.split_terminator(',').map(|pair| {
        let (name, port) = pair.trim().split_once('=')?;
        let port = EntryPointPort::ALL
            .into_iter()
            .find(|known| known.as_str() == port)?;
        let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
        (is_name && list.len() <= VALUE_BYTES_MAX).then(|| (name.to_owned(), port))
    });
    pairs.collect::<Option<_>>().ok_or_else(|| {
        format!(
            "{} is not a list of entry points; write it like plain=http,secure=https,vpn=none",
            QuotedInput(list)
        )
    })
}

/// Keeps an unchanged binding as it is, because another one would register another account.
fn read_binding(
    text: &str,
    before: Option<(String, SealedContent)>,
    cluster_key: &ClusterKey,
) -> Result<Option<(String, SealedContent)>, CertificateError> {
    if text.is_empty() {
        return Ok(None);
    }
    let (id, key) = text.trim().rsplit_once(':').unwrap_or_default();
    let key = key
        .trim_end_matches('=')
        .replace('+', "-")
        .replace('/', "_");
    if id.is_empty()
        || key.is_empty()
        || text.len() > VALUE_BYTES_MAX
        || BASE64_URL_SAFE_NO_PAD.decode(&key).is_err()
    {
        return Err(
            "the external account binding is invalid; write KEY_ID:HMAC_KEY, with the key in \
             base64"
                .into(),
        );
    }
    let unchanged = before.filter(|(known, sealed)| {
        known == id && ca::open(cluster_key, sealed).is_ok_and(|known| known == key)
    });
    Ok(unchanged.or(Some((id.to_owned(), ca::seal(cluster_key, &key)?))))
}
