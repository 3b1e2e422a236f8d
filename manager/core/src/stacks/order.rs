//! The order in which a deployment changes its services.
//!
//! A service is changed after its dependencies. It is also changed after a service that gives up a *claim* that it
//! takes: a port, a name in a network, a volume or a route. If the release lacks that other service, it is removed
//! first, or its claim is a conflict.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::Ipv4Addr,
};

use muster_types::{
    endpoint::{PortConfig, Protocol, PublishMode},
    service::{Mode, Service, ServiceSpec},
    stack::{Release, owner},
};

use super::{Conflict, PlanNote};
use crate::{state::State, volumes::writers::Writer};

/// Something that passes from one service to another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    Port(Protocol, u16),
    Name { network: String, name: String },
    Address { network: String, address: Ipv4Addr },
    Volume(String),
    Route(String),
}

impl Claim {
    pub(super) fn noun(&self) -> &'static str {
        match self {
            Claim::Port(..) => "port",
            Claim::Name { .. } => "name",
            Claim::Address { .. } => "address",
            Claim::Volume(_) => "volume",
            Claim::Route(_) => "route",
        }
    }

    pub(super) fn verb(&self) -> &'static str {
        match self {
            Claim::Port(..) => "published by",
            Claim::Name { .. } | Claim::Address { .. } | Claim::Volume(_) | Claim::Route(_) => {
                "used by"
            }
        }
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Claim::Port(protocol, number) => write!(out, "port {number}/{protocol}"),
            Claim::Name { network, name } => write!(out, "the name {name} in network {network}"),
            Claim::Address { network, address } => {
                write!(out, "the address {address} in network {network}")
            }
            Claim::Volume(name) => write!(out, "volume {name}"),
            Claim::Route(name) => write!(out, "the route {name}"),
        }
    }
}

/// Whether the cluster lets a second service have the same claim. Host ports and volumes can be shared, although two
/// tasks that have the same one still interfere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sharing {
    Exclusive,
    Shared,
    /// A port of the proxy, which all services with routes share.
    AmongRoutes,
}

impl Sharing {
    /// Returns how two services share a claim. If they hold it in different ways, they exclude each other.
    fn combined_with(self, other: Self) -> Self {
        if self == other { self } else { Self::Exclusive }
    }
}

/// Returns the claims of a service with this spec and these published ports.
fn claims(state: &State, spec: &ServiceSpec, ports: &[PortConfig]) -> BTreeMap<Claim, Sharing> {
    let mut claims = BTreeMap::new();
    claims.extend(
        spec.endpoint
            .routes
            .iter()
            .map(|route| (Claim::Route(route.name()), Sharing::Exclusive)),
    );
    let settings = &state.routing().settings;
    if crate::routing::has_routes(settings, spec) {
        claims.extend(
            settings
                .proxy
                .ports()
                .map(|port| (Claim::Port(Protocol::Tcp, port), Sharing::AmongRoutes)),
        );
    }
    for port in ports.iter().filter(|port| port.published != 0) {
        let sharing = match port.mode {
            PublishMode::Ingress => Sharing::Exclusive,
            PublishMode::Host => Sharing::Shared,
        };
        claims.insert(Claim::Port(port.protocol, port.published), sharing);
    }
    for attachment in &spec.task.networks {
        if let Some(address) = spec.fixed_address(&attachment.network) {
            let network = attachment.network.clone();
            claims.insert(Claim::Address { network, address }, Sharing::Exclusive);
        }
        // The simulation of the deployment finds a shared alias that belongs to another stack.
        let names = crate::state::addresses::reserved_names(spec, attachment, true);
        for name in names.filter(|name| !spec.shares_aliases() || **name == spec.name) {
            let network = attachment.network.clone();
            let name = name.to_ascii_lowercase();
            claims.insert(Claim::Name { network, name }, Sharing::Exclusive);
        }
    }
    for data in spec.written_data() {
        claims.insert(Claim::Volume(data.name.to_string()), Sharing::Shared);
    }
    claims
}

/// Returns whether the service's previous spec has a claim that its present one lacks, or holds in another way.
pub(super) fn gives_up_claims(state: &State, service: &Service) -> bool {
    let Some(previous) = service.previous.as_deref() else {
        return false;
    };
    let before = claims(state, &previous.spec, &previous.spec.endpoint.ports);
    let now = claims(state, &service.spec, &service.spec.endpoint.ports);
    before
        .iter()
        .any(|(claim, sharing)| now.get(claim) != Some(sharing))
}

/// For each service, those that come before it.
type Edges<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

#[derive(Debug, Default)]
pub(super) struct ServiceOrder<'a> {
    /// The services of the release, each after those in its set.
    pub(super) services: Vec<(&'a str, BTreeSet<&'a str>)>,
    /// Services outside the release that hold a claim of one inside.
    pub(super) vacated: BTreeSet<&'a str>,
    pub(super) conflicts: Vec<Conflict>,
    pub(super) notes: Vec<PlanNote>,
}

/// A claim that one service of the release gives up and another one takes.
struct Handover<'a> {
    claim: Claim,
    sharing: Sharing,
    from: &'a str,
    to: &'a str,
}

impl Handover<'_> {
    /// Returns whether the order must respect this handover. The scheduler keeps two tasks with one host port apart by
    /// itself, but nothing else keeps two writers of a volume apart.
    fn is_required(&self) -> bool {
        self.sharing == Sharing::Exclusive || matches!(self.claim, Claim::Volume(_))
    }
}

/// Orders the services of the release, and finds the conflicts between their claims and those of existing services.
///
/// `leftovers` are the services that stay in the release only because the request does not prune, or because
/// they are `kept`: the files have them, and the request leaves them as they are.
pub(super) fn order<'a>(
    state: &'a State,
    stack: &str,
    release: &'a Release,
    leftovers: &BTreeSet<&str>,
    kept: &BTreeSet<String>,
    is_rollback: bool,
) -> ServiceOrder<'a> {
    let mut order = ServiceOrder::default();
    let handovers = handovers(state, stack, release, leftovers, &mut order);
    check_former_writers(state, stack, release, leftovers, kept, &mut order);
    let edges = |with_dependencies: bool, with_host_ports: bool| {
        order_edges(release, &handovers, with_dependencies, with_host_ports)
    };
    // The handovers of host ports are given up first. A rollback reverses each handover, which can contradict the
    // dependencies. It must work all the same, so it gives up the dependencies too.
    let mut result = sorted(edges(true, true));
    if result.is_err() {
        result = sorted(edges(true, false));
    }
    if result.is_err() && is_rollback {
        result = sorted(edges(false, false));
    }
    match result {
        Ok(services) => order.services = services,
        Err(cycle) => {
            let stuck = handovers.iter().filter(|handover| {
                handover.is_required()
                    && cycle.contains(handover.from)
                    && cycle.contains(handover.to)
            });
            order
                .conflicts
                .extend(stuck.map(|handover| Conflict::CannotMove {
                    claim: handover.claim.clone(),
                    from: handover.from.to_owned(),
                    to: handover.to.to_owned(),
                }));
            if order.conflicts.is_empty() {
                let names = cycle.into_iter().map(str::to_owned).collect();
                order.conflicts.push(Conflict::DependencyCycle(names));
            }
        }
    }
    order
}

/// Returns the edges of the required handovers, and optionally those of dependencies and of host ports.
fn order_edges<'a>(
    release: &'a Release,
    handovers: &[Handover<'a>],
    with_dependencies: bool,
    with_host_ports: bool,
) -> Edges<'a> {
    let mut edges = Edges::new();
    for (name, service) in &release.services {
        let dependencies = service.depends_on.iter().map(String::as_str);
        let dependencies = dependencies
            .filter(|dependency| with_dependencies && release.services.contains_key(*dependency));
        edges.insert(name.as_str(), dependencies.collect());
    }
    for handover in handovers {
        if with_host_ports || handover.is_required() {
            edges.entry(handover.to).or_default().insert(handover.from);
        }
    }
    edges
}

/// Returns the existing services that hold each claim.
fn holders(state: &State) -> BTreeMap<Claim, Vec<(&Service, Sharing)>> {
    let mut by_claim: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for service in state.services() {
        for (claim, sharing) in claims(state, &service.spec, &service.ports) {
            by_claim.entry(claim).or_default().push((service, sharing));
        }
    }
    by_claim
}

/// Returns the handovers between services of the release.
///
/// For any other claim that is wanted and held, it records in `order` the service to remove first, or the conflict.
fn handovers<'a>(
    state: &'a State,
    stack: &str,
    release: &'a Release,
    leftovers: &BTreeSet<&str>,
    order: &mut ServiceOrder<'a>,
) -> Vec<Handover<'a>> {
    let holders_by_claim = holders(state);
    let wanted: BTreeMap<&str, _> = release
        .services
        .iter()
        .filter(|(name, _)| !leftovers.contains(name.as_str()))
        .map(|(name, service)| {
            (
                name.as_str(),
                claims(state, &service.spec, &service.spec.endpoint.ports),
            )
        })
        .collect();
    let mut handovers = Vec::new();
    for (to, claims) in &wanted {
        for (claim, sharing) in claims {
            for (holder, held_as) in holders_by_claim.get(claim).into_iter().flatten() {
                let from = holder.spec.name.as_str();
                let claim = claim.clone();
                let wanted_as = *sharing;
                let sharing = wanted_as.combined_with(*held_as);
                if sharing == Sharing::AmongRoutes {
                    continue;
                }
                let is_in_stack = owner(&holder.spec.labels) == Some(stack);
                let is_leftover = leftovers.contains(from);
                let is_shared_already = matches!(claim, Claim::Volume(_))
                    && holders_by_claim[&claim].iter().any(|(sharer, _)| {
                        sharer.spec.name == *to
                            && sharer.spec.mode != Mode::Replicated { replicas: 0 }
                    });
                let service = (*to).to_owned();
                let holder = from.to_owned();
                // `kept` is `None` if the files lack the holder, and `Some(None)` if the holder gives the claim up.
                let holder_claims = wanted.get(from).filter(|_| is_in_stack);
                let kept = holder_claims.map(|claims| claims.get(&claim).copied());
                match (kept, sharing) {
                    _ if from == *to => {}
                    (Some(_), _) if is_shared_already => {}
                    (Some(kept), _)
                        if kept.is_none_or(|kept| wanted_as.combined_with(kept) != sharing) =>
                    {
                        handovers.push(Handover {
                            claim,
                            sharing,
                            from,
                            to,
                        });
                    }
                    // The step that takes the route frees it, so its service can stay until the end.
                    (None, _)
                        if is_in_stack && !is_leftover && matches!(claim, Claim::Route(_)) => {}
                    (None, _) if is_in_stack && !is_leftover => _ = order.vacated.insert(from),
                    (None, Sharing::Exclusive) if is_leftover => {
                        order.conflicts.push(Conflict::TakenByLeftover {
                            claim,
                            service,
                            holder,
                        });
                    }
                    (_, Sharing::Exclusive) => {
                        order.conflicts.push(Conflict::Taken {
                            claim,
                            service,
                            holder,
                        });
                    }
                    (_, Sharing::Shared | Sharing::AmongRoutes) => {}
                }
            }
        }
    }
    handovers
}

/// Checks the stack's services that the current files lack, but that write to the same data as one of the files.
///
/// Such a service is removed first if the request prunes. Otherwise no service may begin to write beside it, as would
/// happen after a rename. Services that shared the data before only get a note.
fn check_former_writers<'a>(
    state: &'a State,
    stack: &str,
    release: &'a Release,
    leftovers: &BTreeSet<&str>,
    kept: &BTreeSet<String>,
    order: &mut ServiceOrder<'a>,
) {
    let is_in_files = |name: &str| release.services.contains_key(name) && !leftovers.contains(name);
    let former: Vec<Writer<'_>> = state
        .services()
        .map(|service| &service.spec)
        .filter(|spec| owner(&spec.labels) == Some(stack) && !is_in_files(&spec.name))
        .filter(|spec| !kept.contains(&spec.name))
        .filter_map(|spec| Writer::of(state, spec))
        .collect();
    if former.is_empty() {
        return;
    }
    let wanted = release.services.values().map(|service| &service.spec);
    for spec in wanted.filter(|spec| is_in_files(&spec.name)) {
        let Some(writer) = Writer::of(state, spec) else {
            continue;
        };
        let running = state.service_named(&spec.name);
        let running = running.and_then(|service| Writer::despite_label(state, &service.spec));
        for holder in &former {
            let name = holder.spec.name.as_str();
            let earlier = running
                .as_ref()
                .map(|running| running.common_data(state, holder));
            for data in writer.common_data(state, holder) {
                let volume = data.to_string();
                if !leftovers.contains(name) {
                    order.vacated.insert(name);
                } else if earlier
                    .as_ref()
                    .is_some_and(|earlier| earlier.contains(data))
                {
                    let service = name.to_owned();
                    let note = PlanNote::SharedVolume { service, volume };
                    if !order.notes.contains(&note) {
                        order.notes.push(note);
                    }
                } else {
                    order.conflicts.push(Conflict::TakenByLeftover {
                        claim: Claim::Volume(volume),
                        service: spec.name.clone(),
                        holder: name.to_owned(),
                    });
                    break;
                }
            }
        }
    }
}

/// Sorts the services topologically, in waves that are each in order of name. The error has the services that are in a
/// cycle or depend on one.
fn sorted(mut edges: Edges<'_>) -> Result<Vec<(&str, BTreeSet<&str>)>, BTreeSet<&str>> {
    let mut unmet_counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut followers: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, before) in &edges {
        unmet_counts.insert(name, before.len());
        for earlier in before {
            followers.entry(earlier).or_default().push(name);
        }
    }
    let free = unmet_counts.iter().filter(|(_, count)| **count == 0);
    let mut wave: BTreeSet<&str> = free.map(|(name, _)| *name).collect();
    let mut sorted = Vec::new();
    while !wave.is_empty() {
        for name in std::mem::take(&mut wave) {
            sorted.extend(edges.remove_entry(name));
            for follower in followers.get(name).into_iter().flatten() {
                let count = unmet_counts.entry(follower).or_default();
                *count = count.saturating_sub(1);
                if *count == 0 {
                    wave.insert(follower);
                }
            }
        }
    }
    if edges.is_empty() {
        Ok(sorted)
    } else {
        Err(edges.into_keys().collect())
    }
}
