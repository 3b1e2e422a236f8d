//! Reasons why a deployment cannot begin, and notes on one that can.
//!
//! The plan of a deployment collects them. A [`Conflict`] rejects the deployment before its first change, and a
//! [`PlanNote`] is only shown to the user.

use std::{collections::BTreeSet, fmt};

use muster_types::{
    file::FileKind,
    network::NetworkSpec,
    show,
    stack::{Release, owner},
};

use super::order::Claim;
use crate::{stacks::release::DeployRequest, state::State};

/// Maximum number of services that a note names.
const NAMES_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    #[error(
        "service {name} exists already and {}; remove it, or choose another name for the stack",
        OwnedBy(.owner)
    )]
    ServiceOfOther { name: String, owner: Option<String> },
    #[error("{kind} {name} exists already and {}; remove it, or write external: true", OwnedBy(.owner))]
    FileOfOther {
        kind: FileKind,
        name: String,
        owner: Option<String>,
    },
    #[error(
        "{kind} {name} was removed and created again since that revision; deploy the Compose \
         files of that time instead"
    )]
    FileRecreated { kind: FileKind, name: String },
    #[error(
        "the template_driver of {kind} {name} cannot change; give it another name, with name:, or \
         remove the stack first"
    )]
    TemplateDriverChanged { kind: FileKind, name: String },
    #[error(
        "the external {kind} {name} does not exist; create it with \
         `muster {kind} create {name} FILE`"
    )]
    NoExternalFile { kind: FileKind, name: String },
    #[error("the external network {0} does not exist; create it with `muster network create {0}`")]
    NoExternalNetwork(String),
    #[error(
        "network {0} reaches the outside and cannot become internal, because networks cannot be \
         changed; give it another key or name in the file"
    )]
    NotInternal(String),
    #[error(
        "the mode of service {0} cannot change; remove the service first with \
         `muster service rm {0}`"
    )]
    ModeChanged(String),
    #[error(
        "{claim} of service {service} is {} service {holder} already; choose another {}",
        .claim.verb(),
        .claim.noun()
    )]
    Taken {
        claim: Claim,
        service: String,
        holder: String,
    },
    #[error(
        "{claim} of service {service} is {} service {holder}, which is not in the file any more; \
         add --prune to remove it first",
        .claim.verb()
    )]
    TakenByLeftover {
        claim: Claim,
        service: String,
        holder: String,
    },
    #[error(
        "{claim} of service {service} is {} service {holder}, which this deployment leaves as it is; \
         deploy that service too, or remove it with `muster service rm {holder}`",
        .claim.verb()
    )]
    TakenByKept {
        claim: Claim,
        service: String,
        holder: String,
    },
    #[error(
        "{claim} cannot move from {from} to {to} in one step, because {to} has to be changed \
         before {from}; deploy the stack without the {} first",
        .claim.noun()
    )]
    CannotMove {
        claim: Claim,
        from: String,
        to: String,
    },
    #[error("the services {} depend on each other; remove one of the dependencies", .0.join(", "))]
    DependencyCycle(Vec<String>),
    /// The simulated deployment failed at this object.
    #[error("{name}: {rejection}")]
    Rejected { name: String, rejection: String },
    #[error(
        "stack {0} has no revisions; `muster stack ls` lists the stacks, and \
         `muster stack deploy` records the first revision"
    )]
    NoRevisions(String),
    #[error(
        "stack {0} has no other revision that was deployed completely; deploy other files, or \
         remove it with `muster stack rm {0}`"
    )]
    NoEarlierRevision(String),
    #[error(
        "revision {previous} has a failed route too, and the last one without is {working}; choose one, as in \
         `muster stack rollback {stack} {working}`"
    )]
    RouteFailedBefore {
        stack: String,
        previous: u64,
        working: u64,
    },
    #[error(
        "that revision has content of the removed secret {0} that `muster secret update` had \
         replaced; deploy its files with the new content, or add --restore-secrets"
    )]
    ReplacedSecret(String),
    #[error("stack {stack} has no revision {number}; `muster stack history {stack}` lists them")]
    NoSuchRevision { stack: String, number: u64 },
    #[error(
        "revision {number} of stack {stack} was never deployed completely; choose another from \
         `muster stack history {stack}`"
    )]
    NeverDeployed { stack: String, number: u64 },
}

impl Conflict {
    /// Returns the conflict as it applies if the files still have the `kept` services, which are never pruned.
    pub(super) fn given_kept(self, kept: &BTreeSet<String>) -> Self {
        if let Self::TakenByLeftover {
            claim,
            service,
            holder,
        } = &self
            && kept.contains(holder)
        {
            return Self::TakenByKept {
                claim: claim.clone(),
                service: service.clone(),
                holder: holder.clone(),
            };
        }
        self
    }
}

struct OwnedBy<'a>(&'a Option<String>);

impl fmt::Display for OwnedBy<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(stack) => write!(out, "belongs to the stack {stack}"),
            None => out.write_str("was created without a stack"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanNote {
    #[error(
        "not in the file or its active profiles, and kept: {}; remove them with --prune, or one by one",
        .0.join(", ")
    )]
    Leftovers(Vec<String>),
    #[error(
        "service {service} goes on writing to volume {volume} beside the services of the file; \
         --prune removes it first"
    )]
    SharedVolume { service: String, volume: String },
    #[error(
        "network {name} keeps its settings, because networks cannot be changed ({}); remove the \
         stack and deploy it again for new ones",
        .fields.join(", ")
    )]
    NetworkKept {
        name: String,
        fields: Vec<&'static str>,
    },
    #[error("port {port} of service {service} closes at all addresses except {addresses}")]
    PortCloses {
        service: String,
        port: String,
        addresses: String,
    },
    #[error("port {port} of service {service} opens at all addresses, instead of only {addresses}")]
    PortOpens {
        service: String,
        port: String,
        addresses: String,
    },
    #[error(
        "without a memory limit, a task of {} is killed at {}; mem_limit sets another",
        show::listed(.services, NAMES_MAX),
        show::bytes(*.bytes)
    )]
    DefaultMemoryLimit { services: Vec<String>, bytes: u64 },
    #[error("the last update of service {0} is paused; `muster service resume {0}` continues it")]
    RolloutPaused(String),
    #[error(
        "the canaries of service {0} wait; run `muster service rollback {0}` or `muster service promote {0}`"
    )]
    CanariesWait(String),
    #[error(
        "job {0} gets the new content when it runs again; `muster service update --force {0}` \
         runs it now"
    )]
    JobKeepsContent(String),
    #[error(
        "service {0} has completed and runs again with its earlier spec, because it is no job; \
         `mode: replicated-job` keeps rollbacks from that"
    )]
    RunsAgain(String),
    #[error(
        "revision {0} is still being deployed; a deployment waits for it, and a rollback cancels \
         it"
    )]
    InProgress(u64),
    #[error("the stack runs revision {0} already; name an earlier revision to go further back")]
    AlreadyRunning(u64),
    #[error(
        "secret {0} keeps its content, because `muster secret update` has replaced that of the \
         revision; --restore-secrets brings that back"
    )]
    SecretKept(String),
    #[error(transparent)]
    Home(super::home_notes::HomeNote),
}

/// Returns a conflict for each external secret or config of the request that does not exist.
pub(super) fn of_request(state: &State, request: &DeployRequest) -> Vec<Conflict> {
    let mut conflicts = Vec::new();
    for (kind, name) in &request.external_files {
        if state.file_named(*kind, name).is_none() {
            let kind = *kind;
            let name = name.clone();
            conflicts.push(Conflict::NoExternalFile { kind, name });
        }
    }
    conflicts
}

/// Returns the objects of the cluster that have a name of the release but cannot become its object, and the
/// external objects that are missing.
pub(super) fn of_release(state: &State, stack: &str, release: &Release) -> Vec<Conflict> {
    let mut conflicts = Vec::new();
    for file in &release.files {
        let Some(existing) = state.file_named(file.spec.kind, &file.spec.name) else {
            continue;
        };
        let kind = file.spec.kind;
        let name = file.spec.name.clone();
        let owner = owner(&existing.spec.labels).map(str::to_owned);
        if owner.as_deref() != Some(stack) {
            conflicts.push(Conflict::FileOfOther { kind, name, owner });
        } else if existing.id != file.pin.file_id {
            conflicts.push(Conflict::FileRecreated { kind, name });
        } else if existing.spec.has_placeholders != file.spec.has_placeholders {
            conflicts.push(Conflict::TemplateDriverChanged { kind, name });
        }
    }
    let services = release.services.values();
    let networks: BTreeSet<&str> = services
        .flat_map(|service| service.spec.task.network_names())
        .collect();
    for name in networks {
        if !release.networks.contains_key(name) && state.network_named(name).is_none() {
            conflicts.push(Conflict::NoExternalNetwork(name.to_owned()));
        }
    }
    for (name, service) in &release.services {
        let Some(existing) = state.service_named(name) else {
            continue;
        };
        let owner = owner(&existing.spec.labels).map(str::to_owned);
        if owner.as_deref() != Some(stack) {
            let name = name.clone();
            conflicts.push(Conflict::ServiceOfOther { name, owner });
        } else if std::mem::discriminant(&existing.spec.mode)
            != std::mem::discriminant(&service.spec.mode)
        {
            conflicts.push(Conflict::ModeChanged(name.clone()));
        }
    }
    conflicts
}

/// Returns the networks that would stay open although the release closes them.
pub(super) fn of_open_networks(state: &State, release: &Release) -> Vec<Conflict> {
    let internal = release.networks.values().filter(|spec| spec.internal);
    let existing = internal.filter_map(|spec| state.network_named(&spec.name));
    let open = existing.filter(|network| !network.spec.internal);
    open.map(|network| Conflict::NotInternal(network.spec.name.clone()))
        .collect()
}

/// Returns a note if an existing network has other settings than the wanted ones. A subnet or a gateway that is not
/// set leaves the choice to the managers, so it never differs.
pub(super) fn of_network(existing: &NetworkSpec, wanted: &NetworkSpec) -> Option<PlanNote> {
    let differences = [
        (
            "subnet",
            wanted.subnet.is_some() && wanted.subnet != existing.subnet,
        ),
        (
            "gateway",
            wanted.gateway.is_some() && wanted.gateway != existing.gateway,
        ),
        ("ip_range", wanted.ip_range != existing.ip_range),
        ("internal", wanted.internal != existing.internal),
        ("encrypted", wanted.encrypted != existing.encrypted),
        ("mtu", wanted.mtu != existing.mtu),
    ];
    let fields: Vec<_> = differences
        .into_iter()
        .filter_map(|(field, differs)| differs.then_some(field))
        .collect();
    (!fields.is_empty()).then(|| PlanNote::NetworkKept {
        name: wanted.name.clone(),
        fields,
    })
}
