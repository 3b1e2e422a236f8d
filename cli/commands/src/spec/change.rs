//! Changes an existing spec for `service update`.

use muster_types::{
    container::{ContainerSpec, Ulimit},
    endpoint::{EndpointSpec, PortConfig},
    mount::Mount,
    parse::{self, EnvEntry},
    placement::{Constraint, Placement, SpreadOver},
    service::{Mode, REPLICAS_MAX, ServiceSpec},
};

use super::{
    build::{capabilities, check},
    engine::EngineChanges,
    env,
    files::FileChanges,
    flags::{CommandWords, CommonFlags, Published, TargetPort},
    job, keyed, mounts,
    networks::NetworkChanges,
    order::{self, RolloutKind},
};
use crate::{environment::CommandEnvironment, error::Error, flags::whole};

#[derive(clap::Args, Clone, Debug, Default, PartialEq)]
pub struct ChangeFlags {
    /// Image of the service
    ///
    /// The tag is resolved again, even if it stays the same.
    #[arg(long, value_name = "IMAGE")]
    pub image: Option<String>,
    /// Arguments that replace the image's CMD, split into words like in a shell
    #[arg(
        long,
        value_name = "ARGS",
        value_parser = CommandWords::parse,
        allow_hyphen_values = true,
        help_heading = "Container"
    )]
    pub args: Option<CommandWords>,
    /// Number of tasks of a replicated service or job
    #[arg(long, value_name = "N", value_parser = parse::replicas)]
    pub replicas: Option<u32>,
    /// Maximum number of tasks of a replicated job at a time; 0 means all (default 0)
    #[arg(long, value_name = "N", value_parser = whole(0..=REPLICAS_MAX))]
    pub max_concurrent: Option<u32>,
    /// Replace every task, even if nothing changed
    #[arg(long)]
    pub force: bool,
    /// Publish another port
    #[arg(long, value_name = "PORT", value_parser = Published::parse)]
    pub publish_add: Vec<Published>,
    /// Stop publishing this port of the container
    ///
    /// 53 stands for every protocol, 53/udp only for one. The forms of --publish-add work too. Ports are
    /// removed before others are added.
    #[arg(long, value_name = "TARGET-PORT", value_parser = TargetPort::parse)]
    pub publish_rm: Vec<TargetPort>,
    /// Add a route like --route of `service create`, or replace the one with its host and path
    #[arg(long, value_name = "ROUTE", value_parser = parse::route)]
    pub route_add: Vec<muster_types::route::Route>,
    /// Remove the route with this host and path
    #[arg(long, value_name = "ROUTE", value_parser = parse::route_name)]
    pub route_rm: Vec<String>,
    /// Set an environment variable: KEY=value, or KEY to pass on your own value
    #[arg(long, value_name = "VARIABLE", value_parser = parse::env, help_heading = "Container")]
    pub env_add: Vec<EnvEntry>,
    /// Remove an environment variable
    #[arg(long, value_name = "KEY", help_heading = "Container")]
    pub env_rm: Vec<String>,
    /// Set a label of the service
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::key_value)]
    pub label_add: Vec<(String, String)>,
    /// Remove a label of the service
    #[arg(long, value_name = "KEY")]
    pub label_rm: Vec<String>,
    /// Set a label of the service's containers
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::key_value, help_heading = "Container")]
    pub container_label_add: Vec<(String, String)>,
    /// Remove a label of the service's containers
    #[arg(long, value_name = "KEY", help_heading = "Container")]
    pub container_label_rm: Vec<String>,
    /// Add a mount, or replace the mount at the same target
    #[arg(long, value_name = "MOUNT", value_parser = parse::mount, help_heading = "Container")]
    pub mount_add: Vec<Mount>,
    /// Remove the mount at this path in the container
    ///
    /// Mounts are removed before others are added.
    #[arg(long, value_name = "TARGET", help_heading = "Container")]
    pub mount_rm: Vec<String>,
    /// Add a Linux capability; RESET clears the list
    ///
    /// If the service drops the capability, this only undoes the drop.
    #[arg(long, value_name = "CAPABILITY", help_heading = "Container")]
    pub cap_add: Vec<String>,
    /// Drop a Linux capability; RESET clears the list
    ///
    /// If the service adds the capability, this only undoes the addition.
    #[arg(long, value_name = "CAPABILITY", help_heading = "Container")]
    pub cap_drop: Vec<String>,
    /// Set a ulimit
    #[arg(long, value_name = "ULIMIT", value_parser = parse::ulimit, help_heading = "Container")]
    pub ulimit_add: Vec<Ulimit>,
    /// Remove a ulimit
    #[arg(long, value_name = "NAME", help_heading = "Container")]
    pub ulimit_rm: Vec<String>,
    /// Add a constraint
    #[arg(long, value_name = "CONSTRAINT", value_parser = parse::constraint, help_heading = "Placement")]
    pub constraint_add: Vec<Constraint>,
    /// Remove a constraint
    #[arg(long, value_name = "CONSTRAINT", value_parser = parse::constraint, help_heading = "Placement")]
    pub constraint_rm: Vec<Constraint>,
    /// Add a placement preference after the existing ones
    #[arg(long, value_name = "PREFERENCE", value_parser = parse::preference, help_heading = "Placement")]
    pub placement_pref_add: Vec<SpreadOver>,
    /// Remove a placement preference
    #[arg(long, value_name = "PREFERENCE", value_parser = parse::preference, help_heading = "Placement")]
    pub placement_pref_rm: Vec<SpreadOver>,
    #[command(flatten)]
    pub engine: EngineChanges,
    #[command(flatten)]
    pub network: NetworkChanges,
    #[command(flatten)]
    pub files: FileChanges,
    #[command(flatten)]
    pub common: CommonFlags,
}

impl ChangeFlags {
    /// Returns true if the flags set only the number of replicas, like `service scale`.
    #[must_use]
    pub fn only_scale(&self) -> bool {
        self.replicas.is_some()
            && Self {
                replicas: None,
                ..self.clone()
            } == Self::default()
    }
}

/// Changes the spec according to the flags and returns warnings. Called again with a fresh spec if
/// another writer was faster.
pub fn apply(
    flags: &ChangeFlags,
    spec: &mut ServiceSpec,
    environment: &dyn CommandEnvironment,
) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    if let Some(replicas) = flags.replicas {
        spec.mode = scaled(spec, replicas)?;
    }
    job::apply(flags.max_concurrent, spec)?;
    if flags.force {
        spec.task.force_update += 1;
    }
    let before = spec.clone();
    let added = &flags.label_add;
    let removed = &flags.label_rm;
    spec.edit_labels(|labels| keyed::labels("label", labels, added, removed, &mut warnings))?;
    if let Some(key) = spec.reserved_label(Some(&before)) {
        return Err(Error::Usage(muster_types::runs::labels::reserved(key)));
    }
    container(flags, &mut spec.task.container, environment, &mut warnings)?;
    let options = &mut spec.task.container.options;
    flags.engine.apply(options, &mut warnings)?;
    endpoint(flags, &mut spec.endpoint, &mut warnings);
    placement(flags, &mut spec.task.placement, &mut warnings)?;
    flags.network.apply(spec, &mut warnings)?;
    flags.files.apply(&mut spec.task.container, &mut warnings);
    if flags.common.container.has_empty_entrypoint() && spec.task.container.entrypoint.is_empty() {
        warnings.push(
            "--entrypoint '' returns to the image's entrypoint, which the service has already; \
             write --entrypoint '\"\"' to run without one"
                .to_owned(),
        );
    }
    warnings.extend(flags.common.apply(spec)?);
    check(spec)?;
    let kinds: Vec<RolloutKind> = RolloutKind::ALL
        .iter()
        .copied()
        .filter(|kind| names_order(flags, *kind))
        .collect();
    warnings.extend(order::warnings(spec, &kinds));
    Ok(warnings)
}

/// Returns true if the flags set the order, or something that makes the order matter. Users who
/// change anything else already know about the order.
fn names_order(flags: &ChangeFlags, kind: RolloutKind) -> bool {
    let CommonFlags {
        update, rollback, ..
    } = &flags.common;
    let order = match kind {
        RolloutKind::Update => update.order,
        RolloutKind::Rollback => rollback.order,
    };
    order.is_some() || !flags.publish_add.is_empty() || !flags.mount_add.is_empty()
}

/// Returns the mode with another number of replicas.
pub fn scaled(spec: &ServiceSpec, replicas: u32) -> Result<Mode, Error> {
    match spec.mode {
        Mode::Replicated { .. } => Ok(Mode::Replicated { replicas }),
        Mode::ReplicatedJob { max_concurrent, .. } => Ok(Mode::ReplicatedJob {
            completions: replicas,
            max_concurrent,
        }),
        Mode::Global | Mode::GlobalJob => Err(Error::Usage(format!(
            "service {} is global: it has one task on each node, so its number of replicas cannot \
             be set; leave that out",
            spec.name
        ))),
    }
}

fn container(
    flags: &ChangeFlags,
    container: &mut ContainerSpec,
    environment: &dyn CommandEnvironment,
    warnings: &mut Vec<String>,
) -> Result<(), Error> {
    if let Some(image) = &flags.image {
        parse::image(image).map_err(|error| Error::Usage(error.to_string()))?;
        container.image.clone_from(image);
        container.pin = None;
    }
    if let Some(args) = &flags.args {
        container.args.clone_from(&args.0);
    }
    variables(flags, container, environment, warnings)?;
    let add = &flags.container_label_add;
    let remove = &flags.container_label_rm;
    keyed::labels(
        "container-label",
        &mut container.labels,
        add,
        remove,
        warnings,
    )?;
    for target in &flags.mount_rm {
        warnings.extend(keyed::remove(
            &mut container.mounts,
            "mount-rm",
            target,
            |mount| mount.is_at(target),
        ));
    }
    for mount in &flags.mount_add {
        keyed::put(
            &mut container.mounts,
            mounts::absolute(mount, environment)?,
            |a, b| a.is_at(&b.target),
        );
    }
    let added: Vec<&String> = flags.ulimit_add.iter().map(|ulimit| &ulimit.name).collect();
    keyed::reject_both(
        "ulimit",
        &added,
        &flags.ulimit_rm.iter().collect::<Vec<_>>(),
    )?;
    for name in &flags.ulimit_rm {
        warnings.extend(keyed::remove(
            &mut container.ulimits,
            "ulimit-rm",
            name,
            |ulimit| ulimit.name == *name,
        ));
    }
    for ulimit in &flags.ulimit_add {
        keyed::put(&mut container.ulimits, ulimit.clone(), |a, b| {
            a.name == b.name
        });
    }
    change_capabilities(flags, container)
}

fn variables(
    flags: &ChangeFlags,
    container: &mut ContainerSpec,
    environment: &dyn CommandEnvironment,
    warnings: &mut Vec<String>,
) -> Result<(), Error> {
    let (added, env_warnings) = env::collect(&[], &flags.env_add, environment)?;
    let keys: Vec<&str> = added.iter().map(|variable| env::key(variable)).collect();
    keyed::reject_both(
        "env",
        &keys,
        &flags.env_rm.iter().map(String::as_str).collect::<Vec<_>>(),
    )?;
    for key in &flags.env_rm {
        warnings.extend(keyed::remove(
            &mut container.env,
            "env-rm",
            key,
            |variable| env::key(variable) == key,
        ));
    }
    for variable in added {
        let is_here = |known: &String| known.contains('=') && env::key(known) == variable;
        if container.env.iter().any(is_here) {
            warnings.push(format!(
                "{variable} is not set in your environment, so the service keeps its value; write \
                 {variable}=value to change it, or --env-rm {variable} to remove it"
            ));
            continue;
        }
        if !variable.contains('=') {
            warnings.push(env::taken_away(&variable));
        }
        env::set(&mut container.env, variable);
    }
    warnings.extend(env_warnings);
    Ok(())
}

/// Removals are applied first, so one command can move a port of the container to another
/// published port.
fn endpoint(flags: &ChangeFlags, endpoint: &mut EndpointSpec, warnings: &mut Vec<String>) {
    for name in &flags.route_rm {
        warnings.extend(keyed::remove(
            &mut endpoint.routes,
            "route-rm",
            name,
            |route| route.name() == *name,
        ));
    }
    for route in &flags.route_add {
        keyed::put(&mut endpoint.routes, route.clone(), |a, b| {
            (&a.host, &a.path) == (&b.host, &b.path)
        });
    }
    for target in &flags.publish_rm {
        let shown = target.to_string();
        warnings.extend(keyed::remove(
            &mut endpoint.ports,
            "publish-rm",
            &shown,
            |port| target.matches(port),
        ));
    }
    // A port on another address of the hosts is another port.
    let key = |port: &PortConfig| (port.protocol, port.target, port.published);
    let same = |a: &PortConfig, b: &PortConfig| {
        key(a) == key(b) && (a.published == 0 || a.conflicts_with(b))
    };
    for port in flags.publish_add.iter().flat_map(|ports| &ports.0) {
        keyed::put(&mut endpoint.ports, port.clone(), same);
    }
}

fn placement(
    flags: &ChangeFlags,
    placement: &mut Placement,
    warnings: &mut Vec<String>,
) -> Result<(), Error> {
    keyed::reject_both("constraint", &flags.constraint_add, &flags.constraint_rm)?;
    keyed::reject_both(
        "placement-pref",
        &flags.placement_pref_add,
        &flags.placement_pref_rm,
    )?;
    for constraint in &flags.constraint_rm {
        let shown = constraint.to_string();
        let list = &mut placement.constraints;
        warnings.extend(keyed::remove(list, "constraint-rm", &shown, |known| {
            is_same(known, constraint)
        }));
    }
    for preference in &flags.placement_pref_rm {
        let shown = preference.to_string();
        let list = &mut placement.preferences;
        warnings.extend(keyed::remove(list, "placement-pref-rm", &shown, |known| {
            known == preference
        }));
    }
    for constraint in &flags.constraint_add {
        keyed::put(&mut placement.constraints, constraint.clone(), is_same);
    }
    for preference in &flags.placement_pref_add {
        keyed::put(&mut placement.preferences, preference.clone(), |a, b| {
            a == b
        });
    }
    Ok(())
}

/// Returns true if the service has the constraint that a flag names. A constraint that an earlier
/// release has stored may have quotes around its value.
fn is_same(known: &Constraint, named: &Constraint) -> bool {
    let unquoted = parse::without_quotes(&known.value).map(str::trim);
    let is_value = known.value == named.value || unquoted == Some(&named.value);
    is_value && (&known.field, known.comparison) == (&named.field, named.comparison)
}

const RESET: &str = "RESET";

/// Applies docker's rule: a flag that contradicts an earlier setting only removes that setting. It
/// becomes a setting of its own if there was nothing to remove.
fn change_capabilities(flags: &ChangeFlags, container: &mut ContainerSpec) -> Result<(), Error> {
    let split = |names: &[String]| -> (bool, Vec<String>) {
        let (reset, names): (Vec<_>, Vec<_>) = names
            .iter()
            .cloned()
            .partition(|name| name.eq_ignore_ascii_case(RESET));
        (!reset.is_empty(), capabilities(&names))
    };
    let (reset_add, add) = split(&flags.cap_add);
    let (reset_drop, drop) = split(&flags.cap_drop);
    if let Some(both) = add.iter().find(|name| drop.contains(name)) {
        return Err(Error::Usage(format!(
            "--cap-add and --cap-drop both name {both}; keep the one you mean"
        )));
    }
    if reset_add {
        container.cap_add.clear();
    }
    if reset_drop {
        container.cap_drop.clear();
    }
    wish(add, &mut container.cap_add, &mut container.cap_drop);
    wish(drop, &mut container.cap_drop, &mut container.cap_add);
    Ok(())
}

fn wish(names: Vec<String>, wanted: &mut Vec<String>, opposite: &mut Vec<String>) {
    for name in names {
        if let Some(at) = opposite.iter().position(|known| *known == name) {
            opposite.remove(at);
        } else if !wanted.contains(&name) {
            wanted.push(name);
        }
    }
}
