//! The service `Routes`, and the checks of a spec's routes for which the state is not enough.

mod dns;
mod moves;

mod replacement;
mod settings;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_core::{
    command::RoutingCommand,
    routing::{
        self,
        certificates::{self, CertificateStatus},
    },
    state::{CertificateIssuer, State, StoredCertificate},
};
use muster_proto::v1::{self, certificate_info::Issuer, routes_server};
use muster_types::{
    consent::{Loss, LossKind},
    endpoint::Protocol,
    file::FileKind,
    parse,
    route::{
        Route, TlsMode, htpasswd,
        table::{Middleware, RouteTable, RoutedService},
    },
    service::{Service, ServiceSpec},
    show,
    time::Timestamp,
};
use tonic::{Request, Response, Status};

use crate::{
    api::{
        RpcResult,
        handling::{changes, request::RequestContext},
    },
    dispatcher::route_table::read_page,
    handle::Handle,
    leader,
    preflight::Preflight,
    status,
};

/// Maximum number of hosts in a message.
const HOSTS_SHOWN_MAX: usize = 4;

/// Serves the calls about routes, certificates and DNS, and admits the routes of a spec.
#[derive(Debug)]
pub struct RoutesApi {
    handle: Arc<Handle>,
}

impl RoutesApi {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
        }
    }

    pub(super) fn check_route_files(
        &self,
        state: &State,
        spec: &ServiceSpec,
        is_uploaded: impl Fn((FileKind, &str)) -> bool,
    ) -> Result<(), Status> {
        let files: BTreeSet<_> = spec.endpoint.routes.iter().flat_map(Route::files).collect();
        files
            .into_iter()
            .filter(|file| !is_uploaded(*file))
            .try_for_each(|(kind, name)| {
                let content = self
                    .handle
                    .route_tables
                    .content(state, kind, name)
                    .map_err(Status::failed_precondition)?;
                check_content([spec].into_iter(), (kind, name), &content)
                    .map_err(|status| Status::failed_precondition(status.message()))
            })
    }

    /// Returns a warning if a host can get no certificate.
    pub(super) async fn admit_routes(
        &self,
        spec: &ServiceSpec,
        current: Option<&Service>,
        host: &dyn Preflight,
    ) -> Result<Option<String>, Status> {
        let routes = &spec.endpoint.routes;
        let before = current.map_or(&[][..], |service| &service.spec.endpoint.routes);
        if routes.is_empty() || routes == before {
            return Ok(None);
        }
        if before.is_empty() {
            self.check_route_ports(
                host,
                &self
                    .handle
                    .replica
                    .read(|state| state.routing().settings.proxy.ports()),
            )
            .await?;
        }
        let service = RoutedService {
            name: spec.name.clone(),
            rules: routes.iter().map(Into::into).collect(),
            ..RoutedService::default()
        };
        let table = RouteTable {
            services: [(muster_types::id::ServiceId::from_bits(0), service.into())].into(),
            ..RouteTable::default()
        };
        let statuses = self
            .handle
            .replica
            .read(|state| certificates::statuses(state, &table, state.stamped()));
        Ok(statuses
            .into_iter()
            .find_map(|status| status.problem)
            .map(|problem| <[String; 2]>::from(problem.reason_and_next_step()).join("; ")))
    }

    /// Skips the ports of services, about which `apply` decides.
    pub(super) async fn check_route_ports(
        &self,
        host: &dyn Preflight,
        ports: &[u16],
    ) -> Result<(), Status> {
        for &port in ports {
            let is_published = || {
                self.handle.replica.read(|state| {
                    state
                        .services()
                        .flat_map(|service| &service.ports)
                        .any(|own| own.published == port)
                })
            };
            if host
                .check_ingress_port(Protocol::Tcp, port, None)
                .await
                .is_err()
                && !is_published()
            {
                return Err(Status::failed_precondition(format!(
                    "routes need port {port}, which the leader's host cannot open; stop the \
                     process that uses it, or move the routes with \
                     `muster cluster update --http-port PORT --https-port PORT`"
                )));
            }
        }
        Ok(())
    }

    async fn change_routing(
        &self,
        context: RequestContext,
        command: RoutingCommand,
        warnings: Vec<String>,
    ) -> RpcResult<v1::RoutingChanged> {
        let command = command.into();
        Ok(Response::new(v1::RoutingChanged {
            version: self.handle.propose(context.first(), command).await?.0,
            warnings,
        }))
    }

    /// Returns the hosts that would have a worse certificate with `added` under this name, and the flaw of `added`.
    async fn judge_replacement(
        &self,
        name: &str,
        added: Option<&StoredCertificate>,
    ) -> Result<(Option<String>, Option<replacement::ChainFlaw>), Status> {
        let state = self.handle.state().await?;
        let now = self.handle.platform.clock.now();
        let mut after = state.routing().clone();
        let roots = muster_dial::tls::host_roots();
        after.own.remove(name);
        after
            .own
            .extend(added.map(|added| (name.to_owned(), added.clone().into())));
        let hosts = replacement::harmed_hosts(
            [state.routing(), &after],
            &self.handle.route_table(&state),
            &roots,
            now,
        );
        Ok((
            (!hosts.is_empty()).then(|| show::listed(&hosts, HOSTS_SHOWN_MAX)),
            added.and_then(|added| replacement::flaw(added, &roots, now)),
        ))
    }

    fn certificates(&self, state: &State) -> Vec<CertificateStatus> {
        certificates::statuses(
            state,
            &self.handle.route_table(state),
            self.handle.platform.clock.now(),
        )
    }

    fn certificate_info(&self, status: &CertificateStatus) -> v1::CertificateInfo {
        let issuer = match status.issuer {
            CertificateIssuer::Acme { .. } => Issuer::Acme,
            CertificateIssuer::Local => Issuer::Local,
            CertificateIssuer::Own => Issuer::Own,
        };
        v1::CertificateInfo {
            names: status.names.clone(),
            issuer: issuer.into(),
            expires_at: status.expires_at.map(Timestamp::millis),
            next_attempt_at: status.next_attempt_at.map(Timestamp::millis),
            is_ordering: status
                .next_attempt_at
                .is_some_and(|at| at <= self.handle.platform.clock.now()),
            is_used: !status.hosts.is_empty(),
            addresses: status.addresses.clone(),
            hosts_without_successor: Vec::new(),
            warnings: Vec::new(),
            problem: status.problem.as_ref().map(Into::into),
        }
    }
}

/// Rejects content that a route of these specs cannot use.
pub(super) fn check_content<'a>(
    specs: impl Iterator<Item = &'a ServiceSpec>,
    (kind, name): (FileKind, &str),
    content: &[u8],
) -> Result<(), Status> {
    let mut routes = specs.flat_map(|spec| &spec.endpoint.routes);
    let Some(route) = routes.find(|route| route.files().any(|file| file == (kind, name))) else {
        return Ok(());
    };
    let (role, read) = match kind {
        FileKind::Secret => ("protects", htpasswd::parse(content).map(drop)),
        FileKind::Config => ("is the error page of", read_page(content).map(drop)),
    };
    read.map_err(|why| {
        Status::invalid_argument(format!(
            "{kind} {name} {role} the route {}, but {why}",
            route.name()
        ))
    })
}

fn name_in(request: &Request<v1::CertificateRequest>) -> Result<String, Status> {
    parse::route_host(&request.get_ref().name).map_err(|error| status::malformed(&error))
}

#[tonic::async_trait]
impl routes_server::Routes for RoutesApi {
    async fn list_routes(
        &self,
        request: Request<v1::ListRoutesRequest>,
    ) -> RpcResult<v1::ListRoutesResponse> {
        let state = self.handle.state().await?;
        let statuses = self.certificates(&state);
        let reports = self.handle.sessions.route_reports();
        let by_host: BTreeMap<_, _> = statuses
            .iter()
            .flat_map(|status| status.hosts.iter().map(move |host| (host, status)))
            .collect();
        let mut services = self.handle.route_table(&state).services.clone();
        let mut routes = Vec::new();
        let with_traefik_labels = request.get_ref().with_traefik_labels;
        let settings = &state.routing().settings;
        if with_traefik_labels && !settings.traefik_labels {
            let assumed = routing::services_with(&state, &settings.clone().with_labels());
            services.extend(
                assumed
                    .into_iter()
                    .map(|(id, service)| (id, service.into())),
            );
        }
        let listeners = crate::leader::routes::listeners::RouteListeners::of(
            &self.handle.leases,
            &self.handle.sessions,
            &state,
        );
        for (id, service) in &services {
            for rule in &service.rules {
                let mut counts = muster_types::route::report::RequestCounts::default();
                reports
                    .values()
                    .filter_map(|report| report.routes.get(&rule.name()))
                    .for_each(|one| counts.add(one));
                routes.push(v1::RouteInfo {
                    host: rule.host.clone(),
                    path: rule.path.clone(),
                    service: service.name.clone(),
                    port: rule.port.into(),
                    redirect: if let Some(Middleware::Redirect(target)) = rule.middlewares.last() {
                        target.clone()
                    } else {
                        String::new()
                    },
                    certificate: by_host
                        .get(&rule.host)
                        .filter(|_| rule.tls != TlsMode::Off)
                        .map(|status| self.certificate_info(status)),
                    requests: counts.requests(),
                    errors: counts.errors,
                    problem: routing::problem_of(&state, &service.name, rule)
                        .as_ref()
                        .map(Into::into),
                    ..listeners.describe(*id, &service.name, rule)
                });
            }
        }
        routes.sort_by(|one, other| (&one.host, &one.path).cmp(&(&other.host, &other.path)));
        Ok(Response::new(v1::ListRoutesResponse {
            routes,
            with_traefik_labels,
        }))
    }

    async fn move_route(
        &self,
        request: Request<v1::MoveRouteRequest>,
    ) -> RpcResult<v1::RoutingChanged> {
        let context = self.handle.context(&request)?;
        let state = self.handle.state().await?;
        match moves::admit(&state, request.get_ref())? {
            Some((command, warnings)) => self.change_routing(context, command, warnings).await,
            None => Ok(Response::new(v1::RoutingChanged {
                version: state.applied().index,
                warnings: Vec::new(),
            })),
        }
    }

    async fn get_routing_settings(
        &self,
        _: Request<v1::GetRoutingSettingsRequest>,
    ) -> RpcResult<v1::RoutingSettings> {
        self.handle.up_to_date().await?;
        Ok(Response::new(self.handle.replica.read(|state| {
            settings::to_wire(&state.routing().settings)
        })))
    }

    async fn update_routing_settings(
        &self,
        request: Request<v1::RoutingSettings>,
    ) -> RpcResult<v1::RoutingChanged> {
        let context = self.handle.context(&request)?;
        let state = self.handle.state().await?;
        let before = &state.routing().settings;
        let version = state.routing().settings_version;
        let mut settings = settings::changed(
            before.clone(),
            request.into_inner(),
            &self.handle.config.cluster_key,
        )
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if settings == *before {
            return Ok(Response::new(v1::RoutingChanged {
                version: version.0,
                warnings: Vec::new(),
            }));
        }
        if settings.traefik_labels && !before.traefik_labels {
            settings.entry_points.get_or_insert_default();
        }
        let warnings = changes::reviewed(routing::review::of_settings(&state, &settings))?;
        let new_ports: Vec<u16> = settings
            .proxy
            .ports()
            .into_iter()
            .filter(|port| !before.proxy.ports().contains(port))
            .collect();
        self.check_route_ports(&*self.handle.config.preflight, &new_ports)
            .await?;
        self.change_routing(
            context,
            RoutingCommand::Configure { version, settings },
            warnings,
        )
        .await
    }

    async fn list_certificates(
        &self,
        _: Request<v1::ListCertificatesRequest>,
    ) -> RpcResult<v1::ListCertificatesResponse> {
        let state = self.handle.state().await?;
        let now = self.handle.platform.clock.now();
        let table = self.handle.route_table(&state);
        let mut needs = certificates::needs(state.routing(), &table);
        needs.retain(|_, need| {
            need.lacks_successor(now) && !state.routing().settings.acme.email.is_empty()
        });
        let infos = self.certificates(&state).into_iter().map(|mut status| {
            let info = self.certificate_info(&status);
            status.hosts.retain(|host| {
                status.issuer == CertificateIssuer::Own && needs.contains_key(host.as_str())
            });
            v1::CertificateInfo {
                hosts_without_successor: status.hosts,
                ..info
            }
        });
        let certificates = infos.collect();
        Ok(Response::new(v1::ListCertificatesResponse { certificates }))
    }

    async fn add_certificate(
        &self,
        request: Request<v1::AddCertificateRequest>,
    ) -> RpcResult<v1::CertificateInfo> {
        let context = self.handle.context(&request)?;
        let now = self.handle.platform.clock.now();
        let is_forced = request.get_ref().force;
        let bundle = request.into_inner().bundle.unwrap_or_default().bytes;
        let certificate = muster_ca::routes::read(
            &self.handle.config.cluster_key,
            &String::from_utf8_lossy(&bundle),
            CertificateIssuer::Own,
            now,
        )
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if certificate.names.is_empty() {
            return Err(Status::invalid_argument(
                "the certificate has no subject alternative name, which clients require; request \
                 one with it",
            ));
        }
        if now < certificate.not_before {
            return Err(Status::invalid_argument(format!(
                "the certificate is not valid before {}; add it then",
                certificate.not_before
            )));
        }
        let (harmed, flaw) = self
            .judge_replacement(&certificate.names[0], Some(&certificate))
            .await?;
        if let Some(hosts) = harmed.filter(|_| !is_forced) {
            let flaw = flaw.map(|flaw| format!(", and {flaw}")).unwrap_or_default();
            return Err(Status::failed_precondition(format!(
                "{hosts} would lose a certificate that clients accept: the new one is for {}{flaw}; add one with \
                 all names and a valid chain, or use --force",
                show::listed(&certificate.names, HOSTS_SHOWN_MAX)
            )));
        }
        let mut info = self.certificate_info(&(&certificate).into());
        info.warnings.extend(
            flaw.map(|flaw| format!("clients may reject it: {flaw}; check it with `curl`")),
        );
        self.change_routing(context, RoutingCommand::AddOwn(certificate), Vec::new())
            .await
            .map(|_| Response::new(info))
    }

    async fn remove_certificate(
        &self,
        request: Request<v1::CertificateRequest>,
    ) -> RpcResult<v1::RoutingChanged> {
        let context = self.handle.context(&request)?;
        let name = name_in(&request)?;
        let (harmed, _) = self.judge_replacement(&name, None).await?;
        let loss = harmed.map(|hosts| {
            let description = format!(
                "{hosts} would have no certificate that clients accept; add another one with \
                 `muster cert add CERTIFICATE`, or get automatic ones with \
                 `muster cluster update --acme-email ADDRESS`"
            );
            Loss::new(LossKind::NoCertificate, description)
        });
        let warnings = changes::require_consent(loss)?;
        self.change_routing(context, RoutingCommand::RemoveOwn { name }, warnings)
            .await
    }

    async fn renew_certificate(
        &self,
        request: Request<v1::CertificateRequest>,
    ) -> RpcResult<v1::RoutingChanged> {
        let context = self.handle.context(&request)?;
        let host = name_in(&request)?;
        let state = self.handle.state().await?;
        let table = self.handle.route_table(&state);
        let need = certificates::needs(state.routing(), &table)
            .remove(host.as_str())
            .ok_or_else(|| {
                Status::not_found(format!(
                    "no route with TLS has the host {host}; `muster route ls` lists them"
                ))
            })?;
        if need.own.is_some() && !request.get_ref().beside_own {
            return Err(Status::failed_precondition(format!(
                "the certificate of {host} was added by hand; replace it with `muster cert add CERTIFICATE`"
            )));
        }
        if let Some(problem) = need.obstacle(&state, &host) {
            return Err(Status::failed_precondition(problem.to_string()));
        }
        self.change_routing(context, RoutingCommand::Renew { host }, Vec::new())
            .await
    }

    async fn add_dns_zone(&self, request: Request<v1::DnsZone>) -> RpcResult<v1::RoutingChanged> {
        self.put_zone(self.handle.context(&request)?, request.into_inner())
            .await
    }

    async fn list_dns_zones(
        &self,
        _: Request<v1::ListDnsZonesRequest>,
    ) -> RpcResult<v1::ListDnsZonesResponse> {
        Ok(Response::new(dns::zones(&*self.handle.state().await?)))
    }

    async fn remove_dns_zone(
        &self,
        request: Request<v1::DnsName>,
    ) -> RpcResult<v1::RoutingChanged> {
        self.forget_zone(self.handle.context(&request)?, &request.get_ref().name)
            .await
    }

    async fn add_address(
        &self,
        request: Request<v1::AddAddressRequest>,
    ) -> RpcResult<v1::RoutingChanged> {
        self.put_address(self.handle.context(&request)?, request.into_inner())
            .await
    }

    async fn list_addresses(
        &self,
        _: Request<v1::ListAddressesRequest>,
    ) -> RpcResult<v1::ListAddressesResponse> {
        let state = self.handle.state().await?;
        let now = self.handle.platform.clock.now();
        Ok(Response::new(dns::addresses(&state, now)))
    }

    async fn remove_address(&self, request: Request<v1::DnsName>) -> RpcResult<v1::RoutingChanged> {
        self.forget_address(self.handle.context(&request)?, &request.get_ref().name)
            .await
    }

    async fn get_local_root(
        &self,
        request: Request<v1::GetLocalRootRequest>,
    ) -> RpcResult<v1::GetLocalRootResponse> {
        self.handle.up_to_date().await?;
        let root = leader::routes::local_root(
            &self.handle.replica,
            &self.handle.config.cluster_key,
            &self.handle.platform,
        )
        .await;
        let shown = root.and_then(|root| {
            self.handle.replica.read(|state| {
                if !request.get_ref().is_constrained {
                    return Ok((root.chain.clone(), Vec::new()));
                }
                let config = &self.handle.config;
                let table = self.handle.route_table(state);
                let mut local = certificates::needs(state.routing(), &table);
                local.retain(|_, need| need.issuer == CertificateIssuer::Local);
                muster_ca::routes::constrain_root(
                    &config.cluster_key,
                    &root,
                    config.cluster_id,
                    local.into_keys(),
                )
            })
        });
        let (pem, permitted) =
            shown.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(v1::GetLocalRootResponse { pem, permitted }))
    }
}
