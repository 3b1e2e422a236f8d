//! Builds a new spec for `service create`.

use std::path::PathBuf;

use clap::ValueEnum;
use muster_proto::convert;
use muster_types::{
    as_written::AsWritten,
    container::{ContainerSpec, DnsConfig, Ulimit},
    endpoint::EndpointSpec,
    engine_options::EngineOptions,
    health::{HealthPolicy, HealthTiming},
    isolation::OnIsolation,
    mount::Mount,
    network::EndpointMode,
    parse::{self, EnvEntry},
    placement::{Constraint, Placement, SpreadOver},
    resources::ResourceRequirements,
    rollout::UpdateConfig,
    service::{Mode, REPLICAS_MAX, ServiceSpec},
    task::TaskSpec,
    validate,
};

use super::{
    engine::EngineLists,
    env,
    files::FileFlags,
    flags::{CommonFlags, Published},
    job, mounts,
    networks::NetworkFlags,
    order::{self, RolloutKind},
    rollout::rollback_default,
};
use crate::{environment::CommandEnvironment, error::Error, flags::whole};

/// Number of tasks of a replicated service without `--replicas`.
const REPLICAS_DEFAULT: u32 = 1;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ModeFlag {
    /// as many tasks as --replicas says, on any nodes
    #[default]
    Replicated,
    /// one task on every suitable node
    Global,
    /// a job: tasks run until as many as --replicas says have exited with code 0
    ReplicatedJob,
    /// a job that runs once on every suitable node
    GlobalJob,
}

#[derive(clap::Args, Clone, Debug)]
pub struct CreateFlags {
    /// Name of the service (default: generated)
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Service mode: a number of replicas, or one task on each node; jobs run until they succeed
    #[arg(long, value_enum, default_value_t, value_name = "MODE")]
    pub mode: ModeFlag,
    /// Number of tasks of a replicated service or job (default 1)
    #[arg(long, value_name = "N", value_parser = parse::replicas)]
    pub replicas: Option<u32>,
    /// Maximum number of tasks of a replicated job at a time; 0 means all (default 0)
    #[arg(long, value_name = "N", value_parser = whole(0..=REPLICAS_MAX))]
    pub max_concurrent: Option<u32>,
    /// Publish a port: 8000:80, 80 (any free port), or published=8000,target=80,mode=host
    #[arg(short, long, value_name = "PORT", value_parser = Published::parse)]
    pub publish: Vec<Published>,
    /// Serve HTTPS for a host name on every node: shop.example.com:8000, or HOST/PATH:PORT
    ///
    /// The port is the container's. Options follow after commas: strip-path, sticky, protocol=h2c,
    /// tls=auto|acme|local|off, basic-auth=SECRET, allow=SUBNET, and redirect=HOST in place of the port.
    #[arg(long, value_name = "ROUTE", value_parser = parse::route)]
    pub route: Vec<muster_types::route::Route>,
    /// Set an environment variable: KEY=value, or KEY to pass on your own value
    #[arg(short, long, value_name = "VARIABLE", value_parser = parse::env, help_heading = "Container")]
    pub env: Vec<EnvEntry>,
    /// Read environment variables from a file
    ///
    /// The file has one variable per line. Quotes are part of the value. --env overrides the file.
    #[arg(long, value_name = "PATH", help_heading = "Container")]
    pub env_file: Vec<PathBuf>,
    /// Label of the service
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse::key_value)]
    pub label: Vec<(String, String)>,
    /// Label of the service's containers
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::key_value, help_heading = "Container")]
    pub container_label: Vec<(String, String)>,
    /// Add a mount: type=volume|bind|tmpfs,source=…,target=…[,readonly]
    ///
    /// Volumes can have volume-driver=…, volume-opt=KEY=VALUE, volume-label=KEY=VALUE and
    /// volume-nocopy. Bind mounts can have bind-propagation=rslave and bind-create-src, which
    /// creates a missing directory. A tmpfs can have tmpfs-size=…, tmpfs-mode=…, tmpfs-uid=…, tmpfs-gid=… and
    /// tmpfs-exec.
    #[arg(long, value_name = "MOUNT", value_parser = parse::mount, help_heading = "Container")]
    pub mount: Vec<Mount>,
    /// Add a Linux capability to the small default set
    #[arg(long, value_name = "CAPABILITY", help_heading = "Container")]
    pub cap_add: Vec<String>,
    /// Drop a Linux capability, or ALL
    #[arg(long, value_name = "CAPABILITY", help_heading = "Container")]
    pub cap_drop: Vec<String>,
    /// Set a ulimit, like nofile=1024:2048
    #[arg(long, value_name = "ULIMIT", value_parser = parse::ulimit, help_heading = "Container")]
    pub ulimit: Vec<Ulimit>,
    /// Run only on matching nodes, like node.labels.zone==a or node.role!=manager
    #[arg(long, value_name = "CONSTRAINT", value_parser = parse::constraint, help_heading = "Placement")]
    pub constraint: Vec<Constraint>,
    /// Spread tasks evenly, like spread=node.labels.zone
    #[arg(long, value_name = "PREFERENCE", value_parser = parse::preference, help_heading = "Placement")]
    pub placement_pref: Vec<SpreadOver>,
    #[command(flatten)]
    pub engine: EngineLists,
    #[command(flatten)]
    pub network: NetworkFlags,
    #[command(flatten)]
    pub files: FileFlags,
    #[command(flatten)]
    pub common: CommonFlags,
    /// The image, followed by arguments that replace its CMD
    #[arg(
        required = true, num_args = 1.., trailing_var_arg = true, value_name = "IMAGE",
        help_heading = "Arguments",
    )]
    pub image_and_args: Vec<String>,
}

/// Returns the spec and warnings. `made_up` is the name for a service without `--name`.
pub fn spec(
    flags: &CreateFlags,
    made_up: &str,
    environment: &dyn CommandEnvironment,
) -> Result<(ServiceSpec, Vec<String>), Error> {
    let (image, args) = flags
        .image_and_args
        .split_first()
        .expect("clap requires an image");
    parse::image(image).map_err(|error| Error::Usage(error.to_string()))?;
    reject_number_as_image(flags, environment)?;
    let (variables, mut warnings) = env::collect(&flags.env_file, &flags.env, environment)?;
    warnings.extend(
        variables
            .iter()
            .filter(|variable| !variable.contains('='))
            .map(|key| env::taken_away(key)),
    );
    let container = container(flags, image, args, variables, environment)?;
    let placement = Placement {
        constraints: flags.constraint.clone(),
        preferences: flags.placement_pref.clone(),
        ..Placement::default()
    };
    let mode = mode(flags)?;
    let mut spec = ServiceSpec {
        name: flags.name.clone().unwrap_or_else(|| made_up.to_owned()),
        labels: flags.label.iter().cloned().collect(),
        task: TaskSpec {
            container,
            resources: ResourceRequirements::default(),
            restart: job::restart_default(mode),
            placement,
            force_update: 0,
            has_compose_semantics: false,
            on_isolation: OnIsolation::default(),
            networks: Vec::new(),
        },
        mode,
        rollback: rollback_default(mode),
        endpoint: endpoint(flags),
        update: UpdateConfig::default(),
        as_written: AsWritten::default(),
        credentials: None,
        runs: Default::default(),
        role: Default::default(),
    }
    .read_labels();
    if let Some(key) = spec.reserved_label(None) {
        return Err(Error::Usage(muster_types::runs::labels::reserved(key)));
    }
    flags.engine.apply(&mut spec.task.container.options);
    job::apply(flags.max_concurrent, &mut spec)?;
    if flags.common.runs.has_schedule() {
        // The next due time is the next attempt.
        spec.task.restart.condition = muster_types::restart::RestartCondition::None;
    }
    flags.network.apply(&mut spec);
    flags.files.apply(&mut spec.task.container);
    warnings.extend(flags.common.apply(&mut spec)?);
    if flags.common.container.has_empty_entrypoint() {
        spec.task.container.entrypoint = vec![String::new()];
    }
    check(&spec)?;
    warnings.extend(order::warnings(&spec, RolloutKind::ALL));
    Ok((spec, warnings))
}

fn container(
    flags: &CreateFlags,
    image: &str,
    args: &[String],
    env: Vec<String>,
    environment: &dyn CommandEnvironment,
) -> Result<ContainerSpec, Error> {
    Ok(ContainerSpec {
        image: image.to_owned(),
        pin: None,
        args: args.to_vec(),
        env,
        labels: flags.container_label.iter().cloned().collect(),
        mounts: flags
            .mount
            .iter()
            .map(|mount| mounts::absolute(mount, environment))
            .collect::<Result<_, _>>()?,
        cap_add: capabilities(&flags.cap_add),
        cap_drop: capabilities(&flags.cap_drop),
        ulimits: flags.ulimit.clone(),
        // The groups of flags set the other fields in their `apply`.
        entrypoint: Vec::new(),
        workdir: None,
        user: None,
        hostname: None,
        read_only: false,
        init: false,
        stop_signal: None,
        stop_grace_period: ContainerSpec::STOP_GRACE_PERIOD,
        health: HealthPolicy::default(),
        health_timing: HealthTiming::default(),
        checks: Default::default(),
        hosts: Vec::new(),
        dns: DnsConfig::default(),
        files: Vec::new(),
        options: EngineOptions::default(),
        no_new_privileges: None,
    })
}

/// Rejects `-p 80 80 IMAGE`. The second number was meant for the flag, but would be the image.
fn reject_number_as_image(
    flags: &CreateFlags,
    environment: &dyn CommandEnvironment,
) -> Result<(), Error> {
    let [image, next, ..] = flags.image_and_args.as_slice() else {
        return Ok(());
    };
    if image.bytes().any(|b| !b.is_ascii_digit()) || parse::image(next).is_err() {
        return Ok(());
    }
    let port = flags
        .publish
        .last()
        .and_then(|ports| match ports.0.as_slice() {
            [port] if port.published == 0 => Some(format!("-p {}:{image}", port.target)),
            _ => None,
        });
    let variable = flags.env.last().and_then(|entry| match entry {
        EnvEntry::FromCaller(key) if environment.variable(key).is_none() => {
            Some(format!("-e {key}={image}"))
        }
        EnvEntry::FromCaller(_) | EnvEntry::Given(_) => None,
    });
    port.or(variable).map_or(Ok(()), |meant| {
        Err(Error::Usage(format!(
            "the image would be {image}, and {next} its command; write {meant} if the number \
             belongs to the flag, or {image}:latest for an image of that name"
        )))
    })
}

fn endpoint(flags: &CreateFlags) -> EndpointSpec {
    let ports = flags.publish.iter().flat_map(|ports| ports.0.clone());
    EndpointSpec {
        ports: ports.collect(),
        routes: flags.route.clone(),
        mode: EndpointMode::default(),
    }
}

fn mode(flags: &CreateFlags) -> Result<Mode, Error> {
    let mode = match (flags.mode, flags.common.runs.has_schedule()) {
        (ModeFlag::Replicated, true) => ModeFlag::ReplicatedJob,
        (ModeFlag::Global, true) => ModeFlag::GlobalJob,
        (mode, _) => mode,
    };
    match (mode, flags.replicas) {
        (ModeFlag::Replicated, replicas) => Ok(Mode::Replicated {
            replicas: replicas.unwrap_or(REPLICAS_DEFAULT),
        }),
        (ModeFlag::ReplicatedJob, completions) => Ok(Mode::ReplicatedJob {
            completions: completions.unwrap_or(REPLICAS_DEFAULT),
            max_concurrent: None,
        }),
        (ModeFlag::Global, None) => Ok(Mode::Global),
        (ModeFlag::GlobalJob, None) => Ok(Mode::GlobalJob),
        (ModeFlag::Global | ModeFlag::GlobalJob, Some(_)) => Err(Error::Usage(
            "--replicas has no meaning with one task on each node; leave out --replicas or --mode"
                .to_owned(),
        )),
    }
}

/// Checks the spec. The manager checks it again, but this check saves a round trip.
pub(super) fn check(spec: &ServiceSpec) -> Result<(), Error> {
    let bytes = convert::spec_bytes(spec);
    validate::service_spec(spec, bytes).map_err(|invalid| Error::Usage(invalid.to_string()))
}

/// Converts names to docker's form, which is upper case with the prefix `CAP_`, or `ALL`. Removes
/// duplicates. [`check`] finds unknown capabilities.
pub(super) fn capabilities(names: &[String]) -> Vec<String> {
    let mut normal: Vec<String> = Vec::new();
    for name in names {
        let upper = name.to_ascii_uppercase();
        let full = match upper.strip_prefix("CAP_").unwrap_or(&upper) {
            "ALL" => "ALL".to_owned(),
            bare => format!("CAP_{bare}"),
        };
        if !normal.contains(&full) {
            normal.push(full);
        }
    }
    normal
}
