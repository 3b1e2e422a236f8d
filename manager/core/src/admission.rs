//! Decides whether a [`Change`] may be made: the rules for everybody, and the rights of its author.
//!
//! The API calls [`admit`] with the complete change before it proposes the command, and for every dry run. The verdict
//! depends on the result, so no path reaches what another one is denied. There are two differences, by design: a
//! rollback needs no role above operator, and it may return to a spec from before a required practice.
//!
//! Deliberately absent: what `apply` rejects, such as a port that is taken, and checks that need a host or a registry.

pub mod change;
pub mod emptied_variables;
pub mod losses;
pub mod privileges;
pub mod standbys;
pub mod writers;

use muster_types::{
    access::{AccessRole, AccessToken, EVERY_STACK, Grant, GrantKind},
    file::{FileKind, FileMount},
    practice,
    project::{IMAGE_VOLUMES_LABEL, SCRATCH},
    runs::{ServiceRole, labels},
    service::{STACK_LABEL, ServiceSpec},
    stack::owner,
    writer::{DataName, SHARING_ADVICE, SecondTask},
};

use self::privileges::ForbiddenPrivileges;
use crate::{
    admission::change::{Change, ObjectKind, Operation},
    cluster::access::{
        is_cluster_secret,
        policy::{MissingGrants, PolicyCheck, kind_of},
    },
    rejection::RunError,
    state::State,
};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    #[error("{}", RunError::Held(.0.clone()))]
    Held(String),
    #[error("service {service}: {}", labels::reserved(.key))]
    ReservedLabel { service: String, key: &'static str },
    #[error(
        "service {0} is a single run, which cannot be changed; start another with `muster service run SERVICE COMMAND`"
    )]
    SingleRun(String),
    #[error("service {service}: {forbidden}")]
    Privileges {
        service: String,
        forbidden: ForbiddenPrivileges,
    },
    #[error(
        "service {service} would write to {data} beside service {holder}, and data has one stack or one single service \
         as its writer; check the names of stack and volume, mount it read-only, or remove that service first; \
         {SHARING_ADVICE}"
    )]
    SecondWriter {
        service: String,
        holder: String,
        data: DataName,
    },
    #[error("service {service}: {reason}")]
    SecondTask { service: String, reason: SecondTask },
    #[error(
        "service {service} keeps the data of its single replica in volume {volume}, which has no slot in its name; \
         keep one replica, or give it the label {IMAGE_VOLUMES_LABEL}={SCRATCH} if it does not need that data"
    )]
    KeptForOneReplica { service: String, volume: String },
    /// `reason` is the rule that the standby settings break, with the next step.
    #[error("service {service}: {reason}")]
    Standby { service: String, reason: String },
    /// A sentence about a practice that the cluster requires.
    #[error("{0}")]
    Practice(String),
    #[error("token {token} {lack}")]
    Token { token: String, lack: MissingRight },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MissingRight {
    #[error("has the role {has}, and {what} needs the role {needs}; use a token with that role")]
    Role {
        has: AccessRole,
        needs: AccessRole,
        what: String,
    },
    #[error("may not move {0} to another stack; leave the label {STACK_LABEL} as it is")]
    OtherStack(String),
    #[error(
        "may not create {name:?}; begin the name with {stack}_, and not with the name of another \
         stack"
    )]
    OtherName { name: String, stack: String },
    #[error("{0}")]
    Grants(MissingGrants),
}

/// `token` is `None` for a local user. Returns all reasons, or only the first right that the token lacks.
pub fn admit(
    state: &State,
    change: &Change,
    token: Option<&AccessToken>,
) -> Result<(), Vec<Denial>> {
    if let Some(token) = token.filter(|token| token.role < AccessRole::Admin) {
        check_rights(state, change, token).map_err(|lack| {
            let token = token.name.clone();
            vec![Denial::Token { token, lack }]
        })?;
    }
    if let Some(stack) = &change.stack {
        check_stack(state, stack)?;
    }
    let required = state.cluster().map(|cluster| &cluster.spec.required);
    let mut denials = Vec::new();
    for (before, after) in change.services() {
        denials.extend(check_role(change, before, after).err());
        denials.extend(
            privileges::forbidden(state, before, after).map(|forbidden| {
                let service = after.name.clone();
                Denial::Privileges { service, forbidden }
            }),
        );
        if let Some(required) = required.filter(|_| !change.is_rollback) {
            let broken = practice::rejections(required, before, after);
            denials.extend(broken.iter().map(|one| Denial::Practice(one.to_string())));
        }
    }
    denials.extend(writers::denials(state, change));
    denials.extend(standbys::denials(state, change));
    if denials.is_empty() {
        Ok(())
    } else {
        Err(denials)
    }
}

/// Judges a single run of `of`. `inherited` is its job without the caller's command, user and variables, and only
/// those must meet the required practices. The caller's rights are those for a command in the service's tasks.
pub fn admit_run(
    state: &State,
    of: &ServiceSpec,
    inherited: &ServiceSpec,
    run: &ServiceSpec,
) -> Result<(), Denial> {
    if of.role == ServiceRole::Held {
        return Err(Denial::Held(of.name.clone()));
    }
    let required = state
        .cluster()
        .into_iter()
        .flat_map(|cluster| &cluster.spec.required);
    let required = required
        .filter(|one| one.breach(inherited).is_none())
        .copied()
        .collect();
    match practice::rejections(&required, None, run).first() {
        Some(broken) => Err(Denial::Practice(broken.to_string())),
        None => Ok(()),
    }
}

/// A stack that Swarm still runs is not deployed, so no revision records a held service.
pub fn check_stack(state: &State, stack: &str) -> Result<(), Vec<Denial>> {
    let mut specs = state.services().map(|service| &service.spec);
    specs
        .find(|spec| spec.role == ServiceRole::Held && owner(&spec.labels) == Some(stack))
        .map_or(Ok(()), |held| Err(vec![Denial::Held(held.name.clone())]))
}

/// The import creates services that are held or have an origin, and its undo holds a service without any other change.
fn check_role(
    change: &Change,
    before: Option<&ServiceSpec>,
    after: &ServiceSpec,
) -> Result<(), Denial> {
    let service = after.name.clone();
    let is_direct = change.stack.is_none() && !change.is_rollback;
    let only_holds = |before: &ServiceSpec| {
        let held = before.clone().held();
        // A request has no pin before its image is resolved.
        let mut pinned = after.clone();
        pinned
            .task
            .container
            .pin
            .clone_from(&held.task.container.pin);
        extent(Some(&held), &pinned) == ChangeExtent::Scale
    };
    // It follows new content of a secret or config.
    if change.objects.len() > 1 && extent(before, after) == ChangeExtent::Content {
        return Ok(());
    }
    match before.map(|before| before.role) {
        Some(ServiceRole::Held) => return Err(Denial::Held(service)),
        Some(ServiceRole::Run { .. }) => return Err(Denial::SingleRun(service)),
        None | Some(ServiceRole::Ordinary) => {}
    }
    let is_of_import = match after.role {
        ServiceRole::Ordinary => change.is_rollback || is_direct && before.is_none(),
        ServiceRole::Held => is_direct && before.is_none_or(only_holds),
        ServiceRole::Run { .. } => false,
    };
    match after.reserved_label(before) {
        Some(key) if !is_of_import => Err(Denial::ReservedLabel { service, key }),
        Some(_) | None => Ok(()),
    }
}

/// How much of a service changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChangeExtent {
    /// The same containers, in another number, restarted, stopped or started.
    Scale,
    /// Other revisions of its secrets and configs.
    Content,
    Spec,
}

fn extent(before: Option<&ServiceSpec>, after: &ServiceSpec) -> ChangeExtent {
    let Some(before) = before else {
        return ChangeExtent::Spec;
    };
    let mut rest = ServiceSpec {
        mode: before.mode,
        as_written: before.as_written.clone(),
        credentials: before.credentials.clone(),
        ..after.clone()
    };
    rest.task.force_update = before.task.force_update;
    rest.copy_stop_from(before);
    // Managers drop the platforms that exclude no node.
    if rest.task.placement.platforms.is_empty() {
        let platforms = &before.task.placement.platforms;
        rest.task.placement.platforms.clone_from(platforms);
    }
    if rest == *before {
        return ChangeExtent::Scale;
    }
    let files = rest.task.container.files.iter_mut();
    files
        .zip(&before.task.container.files)
        .for_each(|(file, old)| file.pin = old.pin);
    if rest == *before {
        ChangeExtent::Content
    } else {
        ChangeExtent::Spec
    }
}

/// Checks that a service and its containers stay in their stack.
pub fn check_owner(before: Option<&ServiceSpec>, after: &ServiceSpec) -> Result<(), MissingRight> {
    let stack = owner(&after.labels);
    let of_containers = |spec: &ServiceSpec| owner(&spec.task.container.labels).map(str::to_owned);
    let moves_containers = of_containers(after).is_some_and(|own| Some(own.as_str()) != stack)
        && before.is_none_or(|before| of_containers(before) != of_containers(after));
    if moves_containers || before.is_some_and(|before| owner(&before.labels) != stack) {
        return Err(MissingRight::OtherStack(format!("service {}", after.name)));
    }
    Ok(())
}

fn check_rights(state: &State, change: &Change, token: &AccessToken) -> Result<(), MissingRight> {
    let role = |needs: AccessRole, what: String| {
        let has = token.role;
        (has >= needs)
            .then_some(())
            .ok_or(MissingRight::Role { has, needs, what })
    };
    let mut policy = PolicyCheck::new(state, token);
    for (before, after) in change.services() {
        let name = &after.name;
        let stack = owner(&after.labels);
        check_owner(before, after)?;
        match extent(before, after) {
            ChangeExtent::Scale => continue,
            // An admin has given it a secret or config of the token's stack.
            ChangeExtent::Content if !token.covers(stack) => continue,
            ChangeExtent::Content | ChangeExtent::Spec => policy.spec(before, after),
        }
        let stack = stack.unwrap_or(EVERY_STACK);
        if before.is_none() && !policy.may_name(stack, name) {
            let name = name.clone();
            let stack = stack.to_owned();
            return Err(MissingRight::OtherName { name, stack });
        }
        if !change.is_rollback
            && matches!(
                after.reserved_label(before),
                Some(labels::HELD | labels::ORIGIN)
            )
        {
            role(AccessRole::Admin, format!("the import of service {name}"))?;
        }
        if let Some(secret) = replaced_secret(state, before, after) {
            let what = format!("the replaced content of secret {secret} in service {name}");
            role(AccessRole::Deployer, what)?;
        }
    }
    let stack = change.stack.as_deref().unwrap_or(EVERY_STACK);
    for object in &change.objects {
        let name = &object.name;
        let is_new = object.operation == Operation::Create;
        let kind = match object.kind {
            ObjectKind::Service => continue,
            ObjectKind::Network => GrantKind::Network,
            ObjectKind::File(kind) => kind_of(kind),
        };
        if is_new && !policy.may_name(stack, name) {
            policy.need(stack, Grant::new(kind, name));
        }
        if let ObjectKind::File(kind) = object.kind
            && (is_new || object.operation == Operation::NewContent)
        {
            if kind == FileKind::Secret && is_cluster_secret(state, name) {
                let what =
                    format!("secret {name}, which a DNS zone, webhook or backup store uses,");
                role(AccessRole::Admin, what)?;
            }
            policy.readers(kind, name);
        }
    }
    for network in &change.new_networks {
        policy.network(stack, network);
    }
    policy.missing().map_or(Ok(()), |mut missing| {
        missing.are_given_up = gives_up(state, change, token, &missing);
        Err(MissingRight::Grants(missing))
    })
}

/// Returns whether only specs that the change replaces need the grants.
fn gives_up(state: &State, change: &Change, token: &AccessToken, missing: &MissingGrants) -> bool {
    let mut policy = PolicyCheck::new(state, token);
    let are_replaced = missing.grants.values().all(|service| {
        let found = change
            .services()
            .find(|(_, after)| Some(&after.name) == service.as_ref());
        found
            .inspect(|(before, after)| policy.spec_alone(*before, after))
            .is_some()
    });
    are_replaced && policy.missing().is_none()
}

/// Returns a secret of which the service gets back content that `secret update` has replaced.
#[must_use]
pub fn replaced_secret<'a>(
    state: &State,
    before: Option<&ServiceSpec>,
    after: &'a ServiceSpec,
) -> Option<&'a str> {
    let had = |mount: &FileMount| {
        let mut mounts = before.iter().flat_map(|spec| &spec.task.container.files);
        mounts.any(|old| old.pin == mount.pin)
    };
    let is_replaced = |mount: &&FileMount| {
        let pin = mount.pin.filter(|_| !had(mount) && !after.mode.is_job());
        pin.is_some_and(|pin| crate::stacks::release::rotation::is_replaced(state, pin))
    };
    let found = after.task.container.files.iter().find(is_replaced);
    found.map(|mount| mount.name.as_str())
}
