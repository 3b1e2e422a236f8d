//! Validation of well-formed specs of services, nodes and the cluster. Each rule exists once, in
//! this module.
//!
//! The command line validates specs to report mistakes before it sends anything. Managers always
//! validate them, so no invalid spec reaches the log. Each part of a spec has its own file.
//!
//! Validation checks a single spec. Managers check what depends on the rest of the cluster, such
//! as a name or port that is taken, or a node that could run the task. A host that can pull an
//! image finds out whether it exists.

mod cluster;
mod container;
mod credentials;
mod files;
mod health;
mod job;
mod labels;
mod members;
mod mounts;
mod networks;
mod placeholders;
mod placement;
mod ports;
mod resources;
mod rollout;
mod routes;
#[cfg(test)]
mod sentences;

use std::time::Duration;

use crate::{
    node::NodeChange,
    parse::QuotedInput,
    placeholder::PlaceholderValues,
    service::{Mode, REPLICAS_MAX, ServiceSpec},
    show,
    task::TaskSpec,
};

/// Maximum size of a spec's encoded message. Every manager has the spec in memory and in the log,
/// in both cases together with the previous one.
pub const SPEC_BYTES_MAX: usize = 256 << 10;

/// Maximum total size of a node's labels. Every snapshot has them, and every change writes all of
/// them to the log.
pub const NODE_LABELS_BYTES_MAX: usize = 64 << 10;

/// Maximum length of a service's name. It is the limit of DNS labels so that the name can become
/// one.
pub const NAME_BYTES_MAX: usize = 63;

/// Maximum number of arguments, variables, labels and the like. It is far more than anyone needs,
/// and small enough to check quickly.
pub const LIST_MAX: usize = 1024;

/// Maximum stop grace period, and maximum interval of a health check. A task that takes a day to stop
/// is stuck.
pub const TASK_WAIT_MAX: Duration = Duration::from_secs(24 * 3600);

/// Maximum delay of a rollout or between restarts.
pub const SERVICE_WAIT_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// The rule that a spec breaks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct ValidationError {
    /// Path to the field, with the names of the wire types.
    pub field: String,
    /// Description of the mistake and of the remedy, for the user.
    pub text: String,
}

impl ValidationError {
    fn new(field: impl Into<String>, happened: impl AsRef<str>, to_do: impl AsRef<str>) -> Self {
        Self {
            field: field.into(),
            text: format!("{}; {}", happened.as_ref(), to_do.as_ref()),
        }
    }
}

type Result = std::result::Result<(), ValidationError>;

/// Returns the first rule that `spec` breaks. Its encoded message has `bytes` bytes.
pub fn service_spec(spec: &ServiceSpec, bytes: usize) -> Result {
    rules(spec)?;
    size(bytes)
}

/// Checks that new variables have no misspelt placeholders. [`service_spec`] ignores them, because
/// services may have older variables with such values, which are passed on unchanged.
pub fn new_variables(env: &[String]) -> Result {
    container::placeholders_of_environment(env)
}

fn rules(spec: &ServiceSpec) -> Result {
    let ServiceSpec {
        name,
        labels,
        task,
        mode,
        update,
        rollback,
        endpoint,
        // `runs::check` and the managers' admission check them.
        runs: _,
        role: _,
        // The conversion from the wire limits its length.
        as_written: _,
        // Only managers set them.
        credentials: _,
    } = spec;
    let TaskSpec {
        container,
        resources,
        placement,
        on_isolation,
        networks,
        // `restart` checks it.
        restart: _,
        // Every value is valid.
        force_update: _,
        has_compose_semantics: _,
    } = task;
    service_name(name)?;
    labels::check("labels", "service", &spec.all_labels())?;
    mounts::scope_labels(labels)?;
    self::mode(*mode)?;
    container::check(container, &PlaceholderValues::example(spec))?;
    resources::check(resources)?;
    restart(spec)?;
    job::check(spec)?;
    crate::runs::check(spec).map_err(|text| ValidationError {
        field: "runs".to_owned(),
        text,
    })?;
    placement::check(placement, *mode)?;
    let stops_in_isolation =
        *on_isolation == crate::isolation::OnIsolation::Stop && !spec.keeps_in_isolation();
    rollout::check("update", update, stops_in_isolation)?;
    rollout::check("rollback", rollback, stops_in_isolation)?;
    networks::check_attachments(networks)?;
    networks::check_fixed_addresses(spec)?;
    networks::check_host(spec)?;
    networks::check_none(spec)?;
    networks::check_sidecar(spec)?;
    members::check(spec)?;
    routes::check(spec)?;
    ports::check(endpoint)
}

fn size(bytes: usize) -> Result {
    if bytes > SPEC_BYTES_MAX {
        let limit = show::bytes(SPEC_BYTES_MAX as u64);
        return Err(ValidationError::new(
            "",
            format!(
                "the service's spec takes {}, but the maximum is {limit}",
                show::bytes(bytes as u64)
            ),
            "move large values into files of the image or a volume",
        ));
    }
    Ok(())
}

pub use cluster::cluster_spec;
pub use credentials::credentials;
pub use files::{file_content, file_spec};
pub use mounts::{named_volume, volume_or_path};
pub use networks::{foreign_container, network_spec};

/// Returns the first rule that an operator's change to a node breaks.
pub fn node_change(change: &NodeChange) -> Result {
    /// The leader checks each one every second.
    const PUBLIC_IPS_MAX: usize = 4;
    for (position, ip) in change.public_ips.iter().flatten().enumerate() {
        let is_of_link = match ip {
            std::net::IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
            std::net::IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        let wrong = if is_of_link || ip.is_unspecified() || ip.is_multicast() || ip.is_loopback() {
            format!("{ip} leads no client to the node")
        } else if position >= PUBLIC_IPS_MAX {
            format!("a node can have {PUBLIC_IPS_MAX} public addresses")
        } else {
            continue;
        };
        return Err(ValidationError::new(
            "public_ips",
            wrong,
            "name the host's public IPv4 and IPv6 address",
        ));
    }
    labels::check("labels", "node", &change.labels)?;
    let bytes = change
        .labels
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum::<usize>();
    if bytes > NODE_LABELS_BYTES_MAX {
        let limit = show::bytes(NODE_LABELS_BYTES_MAX as u64);
        return Err(ValidationError::new(
            "labels",
            format!(
                "the node's labels take {} together, but the maximum is {limit}",
                show::bytes(bytes as u64)
            ),
            "keep only labels that services use for placement",
        ));
    }
    Ok(())
}

/// Checks the name of a service. It has letters and digits, and hyphens and underscores between
/// them.
pub fn service_name(name: &str) -> Result {
    let to_do = "use up to 63 letters, digits, - and _, with a letter or digit at each end";
    let is_end = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = name.as_bytes();
    if name.is_empty() {
        return Err(ValidationError::new(
            "name",
            "the service has no name",
            to_do,
        ));
    }
    let inner = bytes
        .iter()
        .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'));
    if bytes.len() <= NAME_BYTES_MAX && inner && is_end(bytes.first()) && is_end(bytes.last()) {
        return Ok(());
    }
    Err(ValidationError::new(
        "name",
        format!("a service cannot be called {}", QuotedInput(name)),
        to_do,
    ))
}

fn mode(mode: Mode) -> Result {
    match mode {
        Mode::Replicated { replicas } if replicas > REPLICAS_MAX => Err(ValidationError::new(
            "mode.replicated.replicas",
            format!("a service cannot have {replicas} replicas"),
            format!("use {REPLICAS_MAX} at most"),
        )),
        Mode::Replicated { .. } | Mode::Global | Mode::ReplicatedJob { .. } | Mode::GlobalJob => {
            Ok(())
        }
    }
}

fn restart(spec: &ServiceSpec) -> Result {
    use crate::restart::RestartRecord;
    let restart = &spec.task.restart;
    let recent_max = u32::try_from(RestartRecord::RECENT_MAX).expect("a small constant");
    match restart.max_attempts {
        Some(0) => {
            return Err(ValidationError::new(
                "task.restart.max_attempts",
                "a limit of 0 restarts cannot be set",
                "leave it out for no limit, or use the restart condition none",
            ));
        }
        Some(attempts) if attempts > recent_max && !restart.window.is_zero() => {
            return Err(ValidationError::new(
                "task.restart.max_attempts",
                format!("a limit of {attempts} restarts within a window is too high"),
                format!("use {recent_max} at most, or no window"),
            ));
        }
        Some(_) | None => {}
    }
    let delay = restart.delay.unwrap_or_default();
    at_most(
        "task.restart.delay_ms",
        "restart delay",
        delay,
        SERVICE_WAIT_MAX,
    )?;
    at_most(
        "task.restart.window_ms",
        "restart window",
        restart.window,
        SERVICE_WAIT_MAX,
    )
}

fn at_most(field: &str, what: &str, duration: Duration, max: Duration) -> Result {
    if duration <= max {
        return Ok(());
    }
    let shown = show::duration(duration);
    Err(ValidationError::new(
        field,
        format!("the {what} of {shown} is too long"),
        format!("use {} at most", show::duration(max)),
    ))
}

fn count(field: &str, what: &str, count: usize, max: usize) -> Result {
    if count <= max {
        return Ok(());
    }
    Err(ValidationError::new(
        field,
        format!("there are {count} {what}"),
        format!("keep to {max} at most"),
    ))
}

/// Rejects strings with a zero byte. The kernel would cut them off there.
fn no_zero_byte<'a>(field: &str, what: &str, values: impl IntoIterator<Item = &'a str>) -> Result {
    match values.into_iter().find(|text| text.contains('\0')) {
        None => Ok(()),
        Some(text) => Err(ValidationError::new(
            field,
            format!("the {what} {} holds a zero byte", QuotedInput(text)),
            "take it out",
        )),
    }
}
