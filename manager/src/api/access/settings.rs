//! Converts and checks the settings of remote access.

use std::time::Duration;

use muster_core::{command::AccessChange, rejection::AccessError, state::State};
use muster_dial::log_sink::SinkUrl;
use muster_proto::v1;
use muster_types::{
    access::{self, AccessRole, AccessSettings, AccessToken},
    endpoint::Protocol,
    log_sink::SinkAddress,
    name::check_name,
    parse,
    route::AddressRange,
};
use tonic::{Request, Status};

use super::{AccessApi, invalid};
use crate::api::authorization::CallerName;

/// Each call is compared with all of them.
const SUBNETS_MAX: usize = 100;

pub(super) fn show(settings: &AccessSettings, role: AccessRole) -> v1::AccessSettings {
    fn joined(items: impl IntoIterator<Item = impl ToString>) -> Option<String> {
        Some(
            items
                .into_iter()
                .map(|one| one.to_string())
                .collect::<Vec<_>>()
                .join(","),
        )
        .filter(|list| !list.is_empty())
    }
    v1::AccessSettings {
        port: settings.port.map(Into::into),
        host: settings.host.clone(),
        privileges: joined(&settings.privileges),
        cluster_name: settings.cluster_name.clone(),
        allowed: joined(&settings.allowed),
        log_sink: settings
            .log_sink
            .as_ref()
            .filter(|_| role == AccessRole::Admin)
            .map(|sink| sink.address.to_string()),
        session_max_ms: settings
            .session_max
            .and_then(|max| max.as_millis().try_into().ok()),
    }
}

fn subnets<T>(list: &str, request: &Request<T>) -> Result<Vec<AddressRange>, Status> {
    let subnets = list
        .split_terminator(',')
        .map(|subnet| parse::address_range(subnet.trim()));
    let subnets = subnets.collect::<Result<Vec<_>, _>>().map_err(invalid)?;
    if subnets.len() > SUBNETS_MAX {
        return Err(Status::invalid_argument(format!(
            "the list has over {SUBNETS_MAX} entries; name larger subnets"
        )));
    }
    if request.extensions().get::<AccessToken>().is_some()
        && let Some(CallerName(address)) = request.extensions().get()
        && !access::allows(&subnets, address)
    {
        return Err(Status::failed_precondition(format!(
            "the list lacks your own address {address}; add it, or run the command on a manager"
        )));
    }
    Ok(subnets)
}

impl AccessApi {
    fn check_sink(&self, state: &State, address: &SinkAddress) -> Result<(), Status> {
        match (address, self.handle.route_tables.sink_url(state, address)) {
            (SinkAddress::Secret(name), None) => {
                Err(invalid(AccessError::NoSinkSecret(name.clone())))
            }
            (SinkAddress::Secret(_), Some(url)) => {
                url.parse::<SinkUrl>().map(drop).map_err(invalid)
            }
            (SinkAddress::Url(url), _)
                if url.parse::<SinkUrl>().map_err(invalid)?.has_credentials() =>
            {
                Err(Status::invalid_argument(
                    "the URL has credentials; store it with `muster secret create NAME FILE`, and pass secret:NAME",
                ))
            }
            (SinkAddress::Url(_), _) => Ok(()),
        }
    }

    pub(super) async fn checked_access_change(
        &self,
        request: Request<v1::AccessSettings>,
    ) -> Result<AccessChange, Status> {
        let state = self.handle.state().await?;
        let v1::AccessSettings {
            port,
            mut host,
            privileges,
            cluster_name,
            allowed,
            session_max_ms,
            log_sink,
        } = request.get_ref().clone();
        if let Some(text) = log_sink.as_deref().filter(|text| !text.is_empty()) {
            self.check_sink(&state, &text.into())?;
        }
        let allowed = allowed.map(|list| subnets(&list, &request)).transpose()?;
        let session_max = session_max_ms
            .map(Duration::from_millis)
            .map(access::check_session_length)
            .transpose()
            .map_err(invalid)?;
        if let Some(name) = cluster_name.as_deref().filter(|name| !name.is_empty()) {
            check_name(name).map_err(invalid)?;
        }
        let privileges = privileges
            .map(|list| list.split_terminator(',').map(str::parse).collect())
            .transpose()
            .map_err(invalid)?;
        let port = port.map(u16::try_from).transpose().map_err(invalid)?;
        let preflight = &*self.handle.config.preflight;
        if let Some(port) = port.filter(|new| *new != 0 && port != state.access().settings.port)
            && preflight
                .check_ingress_port(Protocol::Tcp, port, None)
                .await
                .is_err()
        {
            return Err(Status::failed_precondition(format!(
                "the leader's host cannot open port {port}; choose another, or stop the process that uses it"
            )));
        }
        if let Some(host) = host.as_mut().filter(|host| !host.is_empty()) {
            *host = parse::route_host(host).map_err(invalid)?;
            if host.starts_with('*') || host.parse::<std::net::IpAddr>().is_ok() {
                return Err(Status::invalid_argument(
                    "the dashboard needs a host name of its own; write one like muster.example.com",
                ));
            }
            self.routes
                .check_route_ports(preflight, &state.routing().settings.proxy.ports())
                .await?;
        }
        Ok(AccessChange {
            port,
            host,
            privileges,
            cluster_name,
            allowed,
            session_max,
            log_sink,
        })
    }
}
