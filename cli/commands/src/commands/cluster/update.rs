//! `muster cluster update`.

use std::{collections::BTreeSet, time::Duration};

use clap::builder::BoolishValueParser;
use muster_dial::log_sink::{SinkUrl, SyslogTransport};
use muster_proto::v1::{self, LockChange};
use muster_types::{
    cluster::ClusterSpec,
    network::{AddressPool, Subnet},
    parse,
    practice::Requirement,
    problem::ProblemCause,
    resources::PIDS_MAX,
    show,
    standby::StandbySettings,
    validate,
};
use tokio::time::{Instant, sleep};

use crate::{
    commands::{status, unlock_key},
    connect::{Daemon, retry},
    context::Context,
    environment::terminal,
    error::Error,
    flags::whole,
    format::text::one_line,
};

/// A node gets the setting with its next heartbeat, and waits 20 s for the sink.
const SINK_WAIT_MAX: Duration = Duration::from_mins(1);
const SINK_POLL_INTERVAL: Duration = Duration::from_millis(250);
const DISCARD_QUESTION: &str =
    "This deletes the lines that have not reached the log sink. Continue? [y/N] ";
const DISCARD_CONDITION: &str = "the lines that have not reached the log sink may be deleted";

/// Change settings of the cluster
///
/// Settings that are not named stay unchanged. Changes take effect on all nodes at once. The
/// current settings are shown by `muster cluster inspect --pretty`.
///
/// A node that sends no heartbeat for the length of the lease is down, and its tasks are replaced.
/// They stay if it returns within --keep-for after that. Nodes send ten
/// heartbeats per lease, or one per --heartbeat if that is more often, so --heartbeat matters only
/// if the lease is longer than ten heartbeats. The lease must be at least two heartbeats long.
///
/// The defaults apply to services that set nothing else. Running tasks keep their settings until they
/// are replaced. A new certificate validity applies to each node from its next renewal.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster cluster update --lease 10s --keep-for 2m
  muster cluster update --standby 2m
  muster cluster update --acme-email ops@example.com
  muster cluster update --default-memory-limit 512m --default-pids-limit 1024
  muster cluster update --task-history-limit 2 --cert-expiry 720h
  muster cluster update --auto-rebalance true
  muster cluster update --autolock true
  muster cluster update --require pinned-images,memory-limits
  muster cluster update --address-pool 172.20.0.0/14 --address-pool-mask-length 24")]
pub struct Args {
    /// Number of finished tasks to keep for each slot
    #[arg(long, value_name = "N", value_parser = whole(0..=ClusterSpec::TASK_HISTORY_MAX))]
    pub task_history_limit: Option<u32>,
    /// Maximum time between heartbeats (Swarm: --dispatcher-heartbeat)
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, alias = "dispatcher-heartbeat")]
    pub heartbeat: Option<Duration>,
    /// Time without a heartbeat after which a node is down
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub lease: Option<Duration>,
    /// Time after its lease in which a node can return and keep its tasks (default 30s)
    ///
    /// Their successors start at the lease all the same, and are removed when the node returns. With
    /// 0s, a successor that runs always stays.
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub keep_for: Option<Duration>,
    /// Memory limit for tasks of services without one, like 512m or 2g; 0 means no limit
    #[arg(long, value_name = "BYTES", value_parser = parse::memory)]
    pub default_memory_limit: Option<u64>,
    /// Process limit for tasks of services without one; 0 means no limit
    #[arg(long, value_name = "N", value_parser = whole(0..=PIDS_MAX))]
    pub default_pids_limit: Option<u64>,
    /// Keep sudo and setuid binaries from gaining privileges in services without --security-opt:
    /// true or false
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    pub default_no_new_privileges: Option<bool>,
    /// Validity of node certificates, which are renewed well before they expire
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, visible_alias = "certificate-validity")]
    pub cert_expiry: Option<Duration>,
    /// Move tasks to nodes that join or return: true or false
    ///
    /// A few tasks move at a time, as with `muster rebalance`.
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    pub auto_rebalance: Option<bool>,
    /// Lock each manager after a start of its daemon, until `muster unlock` gets the key: true or false
    ///
    /// The key also encrypts the manager's own keys on its disk. `muster unlock-key` shows it.
    #[arg(long, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    pub autolock: Option<bool>,
    /// Addresses for networks that are created without a subnet (default 10.64.0.0/10)
    ///
    /// Choose a range that no host uses. Existing networks keep their subnets.
    #[arg(long, value_name = "SUBNET", value_parser = parse::subnet)]
    pub address_pool: Option<Subnet>,
    /// Prefix length of the subnets from the address pool (default 20: 4094 addresses)
    #[arg(long, value_name = "N", value_parser = whole(0..=32_u8))]
    pub address_pool_mask_length: Option<u8>,
    /// Reject new and changed services that break one of these practices; none turns it off
    ///
    /// Separate the names with commas. The list replaces the earlier one. Services that exist keep
    /// running and can be scaled. `muster stack check` gives advice about the same points.
    ///
    /// - pinned-images: images have the tag of a version, or a digest
    ///
    /// - health-checks: the service itself has a health check, unless its tasks run once
    ///
    /// - memory-limits: the service has a memory limit
    ///
    /// - non-root: the service names a user, who is not root
    ///
    /// - no-plain-passwords: no variable seems to hold a password
    ///
    /// survives-host-loss rejects changes and scaling after which a lost node stops a service.
    #[arg(long, value_name = "PRACTICES", value_parser = PracticeList::parse)]
    pub require: Option<PracticeList>,
    /// Whether data without a store for its backups is a problem: required (default) or optional
    ///
    /// Once the cluster has a store, each volume without a schedule gets a daily backup in both cases.
    #[arg(long, value_name = "CHOICE", hide_possible_values = true)]
    pub backups: Option<BackupRequirement>,
    /// Keep a copy of each stack's volumes on a second node, and fail over if that loses at most this
    /// time of writes; or off (default)
    ///
    /// The failover begins when a host has been down for 60s. A host that reaches neither the leader
    /// nor its standby freezes those stacks shortly before that. The value must be at least 90s. The
    /// keys below x-muster.standby of a stack take precedence.
    #[arg(long, value_name = "MAX_LOSS", value_parser = StandbyDefault::parse)]
    pub standby: Option<StandbyDefault>,
    /// Port at which managers accept tokens over TLS, or none (default)
    #[arg(long, value_name = "PORT", value_parser = access_port)]
    pub access_port: Option<u16>,
    /// Host name of a route to the managers, for the dashboard and for tokens, or none (default)
    #[arg(long, value_name = "HOST")]
    pub access_host: Option<String>,
    /// Subnets that may use the access port and the access host, separated by commas, or all (default)
    #[arg(long, value_name = "SUBNETS", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub access_allow: Option<String>,
    /// Longest session that a user may choose at the access host (default 30d); it also shortens open ones
    #[arg(long, value_name = "DURATION", value_parser = muster_types::access::session_length)]
    pub session_max: Option<Duration>,
    /// Name of the cluster in notifications and in the dashboard, or none (default)
    #[arg(long, value_parser = muster_types::name::check_name)]
    pub name: Option<String>,
    /// Receiver of all logs of containers: a URL, secret:NAME of a secret with the URL, or none (default)
    ///
    /// With http or https, it gets lines of JSON. The other schemes are syslog+tcp, syslog+tls and syslog+udp.
    #[arg(long, value_name = "URL", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub log_sink: Option<String>,
    /// Do not prompt for confirmation when --log-sink none deletes undelivered lines
    #[arg(short, long)]
    pub yes: bool,

    /// What services may have of their hosts: all, none (default), or a list of devices,
    /// generic-resources, privileged, security-opt, pid and ipc
    #[arg(long, value_name = "LIST", value_parser = privileges)]
    pub allow_privileges: Option<String>,
    /// This cluster was restored, and the original is gone for good: let containers reach the outside, continue
    /// its schedules, webhooks and backups, and write to its shared storage and its DNS zones
    #[arg(long)]
    pub replace_original: bool,
    #[command(flatten)]
    pub routing: super::routing::RoutingFlags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum BackupRequirement {
    Required,
    Optional,
}

/// The practices of one flag. They have their own type, because clap expects a repeated flag for a
/// set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PracticeList(BTreeSet<Requirement>);

impl PracticeList {
    fn parse(text: &str) -> Result<Self, parse::ParseError> {
        parse::practices(text).map(Self)
    }
}

/// The value of `--standby`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StandbyDefault {
    /// `None` turns it off.
    max_loss: Option<Duration>,
}

impl StandbyDefault {
    fn parse(text: &str) -> Result<Self, String> {
        // The other settings of this command are turned off with `none`.
        if ["off", "none"].contains(&text) {
            return Ok(Self { max_loss: None });
        }
        let max_loss = parse::duration(text).map_err(|error| format!("{error}, or off"))?;
        let settings = StandbySettings {
            max_loss: Some(max_loss),
            ..StandbySettings::default()
        };
        settings.check()?;
        Ok(Self {
            max_loss: Some(max_loss),
        })
    }
}

fn access_port(text: &str) -> Result<u16, parse::ParseError> {
    if text == "none" {
        Ok(0)
    } else {
        parse::whole(text, 0..=u16::MAX)
    }
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let routing = args.routing.change(context.environment)?;
    let cleared_by = |word: &str, flag: &Option<String>| {
        flag.clone()
            .map(|value| if value == word { String::new() } else { value })
    };
    let access = Some(v1::AccessSettings {
        port: args.access_port.map(Into::into),
        host: cleared_by("none", &args.access_host),
        cluster_name: cleared_by("none", &args.name),
        log_sink: cleared_by("none", &args.log_sink),
        allowed: cleared_by("all", &args.access_allow),
        session_max_ms: args
            .session_max
            .and_then(|max| max.as_millis().try_into().ok()),
        privileges: args.allow_privileges.clone(),
    })
    .filter(|access| *access != v1::AccessSettings::default());
    if !args.names_anything() && routing.is_none() && access.is_none() && !args.replace_original {
        return Err(Error::Usage(
            "there is nothing to change; `muster cluster update --help` lists the settings"
                .to_owned(),
        ));
    }
    let daemon = context.connect().await?;
    if args.log_sink.as_deref() == Some("none") && !args.yes && may_have_backlog(&daemon).await? {
        terminal::confirm_change(DISCARD_QUESTION, DISCARD_CONDITION, context.environment)?;
    }
    let id = retry::when_overtaken(async || {
        let before = daemon.cluster().await?;
        let spec = args.changed(before.spec)?;
        if let Some(change) = &routing {
            let changed = daemon
                .routes()
                .update_routing_settings(change.clone())
                .await?;
            context.out.warn(&changed.get_ref().warnings);
        }
        if let Some(change) = &access {
            daemon
                .access()
                .update_access_settings(change.clone())
                .await?;
        }
        if !args.names_anything() {
            return Ok(before.id);
        }
        let request = v1::UpdateClusterRequest {
            version: before.version,
            spec: Some((&spec).into()),
        };
        daemon.control().update_cluster(request).await?;
        Ok(before.id)
    })
    .await?;
    if args.replace_original {
        let request = v1::ReplaceOriginalRequest {};
        daemon.volumes().replace_original(request).await?;
    }
    context.out.line(id)?;
    if let Some(locks) = args.autolock {
        let change = if locks {
            LockChange::On
        } else {
            LockChange::Off
        };
        if let Some(key) = daemon.change_lock(change, context.out).await? {
            unlock_key::print_instructions(&key, context)?;
        }
    }
    if let Some(standby) = args.standby {
        confirm_standby(standby, &daemon, context).await?;
    }
    if let Some(sink) = args.log_sink.as_deref().filter(|sink| *sink != "none") {
        confirm_sink(&daemon, context).await?;
        context.out.note(sink_success(sink));
    }
    Ok(())
}

/// Fails if the cluster has not kept the setting, as a leader of version 0.3 does not. Otherwise says what follows.
async fn confirm_standby(
    standby: StandbyDefault,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let cluster = daemon.cluster().await?;
    if cluster.spec.standby_max_loss.is_some() != standby.max_loss.is_some() {
        return Err(Error::Failed(
            "the cluster has not kept --standby; upgrade all managers, and try again".to_owned(),
        ));
    }
    if standby.max_loss.is_none() {
        context
            .out
            .note("only stacks with x-muster.standby keep their copies");
    } else if cluster.nodes < 2 {
        context.out.warn(&[
            "the cluster has no second node for the copies; add one with `muster join-token manager`".to_owned(),
        ]);
    } else {
        context.out.note(format_args!(
            "each stack gets a copy on a second node, and freezes if its host is isolated for about {}; \
             `muster volume ls` shows the copies",
            show::duration(StandbySettings::default().after)
        ));
    }
    Ok(())
}

fn sink_success(sink: &str) -> &'static str {
    match sink.parse::<SinkUrl>() {
        Ok(SinkUrl::Syslog(server)) if server.transport == SyslogTransport::Udp => {
            "each node that is up sends its logs, but delivery over UDP cannot be confirmed; check the sink"
        }
        Ok(_) => "each node that is up sends its logs",
        // The URL is in a secret, which the client cannot read.
        Err(_) => {
            "each node that is up sends its logs; if the sink uses UDP, delivery cannot be confirmed"
        }
    }
}

async fn may_have_backlog(daemon: &Daemon) -> Result<bool, Error> {
    let problems = status::problems(daemon).await?;
    Ok(problems.iter().any(|problem| {
        problem.cause.is_node_down() || matches!(problem.cause, ProblemCause::LogSinkFailed { .. })
    }))
}

async fn confirm_sink(daemon: &Daemon, context: &mut Context<'_>) -> Result<(), Error> {
    context
        .out
        .note("waiting until each node has sent a line to the log sink");
    let began = Instant::now();
    loop {
        let unconfirmed = status::problems(daemon)
            .await?
            .into_iter()
            .find_map(|problem| {
                let has_failed = match &problem.cause {
                    ProblemCause::LogSinkFailed { detail, .. } => !detail.is_empty(),
                    ProblemCause::NoLeader { .. } | ProblemCause::NodeUnknown => false,
                    _ => return None,
                };
                Some((has_failed, one_line(&problem.to_string())))
            });
        match unconfirmed {
            None => return Ok(()),
            Some((false, _)) if began.elapsed() < SINK_WAIT_MAX => sleep(SINK_POLL_INTERVAL).await,
            Some((_, why)) => {
                return Err(Error::Failed(format!(
                    "the log sink is set, but not confirmed\n{why}"
                )));
            }
        }
    }
}

impl Args {
    fn names_anything(&self) -> bool {
        self.task_history_limit.is_some()
            || self.heartbeat.is_some()
            || self.lease.is_some()
            || self.keep_for.is_some()
            || self.default_memory_limit.is_some()
            || self.default_pids_limit.is_some()
            || self.cert_expiry.is_some()
            || self.default_no_new_privileges.is_some()
            || self.auto_rebalance.is_some()
            || self.autolock.is_some()
            || self.address_pool.is_some()
            || self.address_pool_mask_length.is_some()
            || self.require.is_some()
            || self.backups.is_some()
            || self.standby.is_some()
    }

    /// Returns the settings with the given flags applied.
    fn changed(&self, before: ClusterSpec) -> Result<ClusterSpec, Error> {
        let mut spec = ClusterSpec {
            task_history_limit: self.task_history_limit.unwrap_or(before.task_history_limit),
            heartbeat: self.heartbeat.unwrap_or(before.heartbeat),
            lease: self.lease.unwrap_or(before.lease),
            keep_for: self.keep_for.unwrap_or(before.keep_for),
            default_memory_limit_bytes: self
                .default_memory_limit
                .unwrap_or(before.default_memory_limit_bytes),
            default_pids_limit: self.default_pids_limit.unwrap_or(before.default_pids_limit),
            certificate_validity: self.cert_expiry.unwrap_or(before.certificate_validity),
            auto_rebalance: self.auto_rebalance.unwrap_or(before.auto_rebalance),
            address_pool: AddressPool {
                range: self.address_pool.unwrap_or(before.address_pool.range),
                prefix: self
                    .address_pool_mask_length
                    .unwrap_or(before.address_pool.prefix),
            },
            required: before.required,
            must_survive_host_loss: before.must_survive_host_loss,
            are_backups_optional: self.backups.map_or(before.are_backups_optional, |choice| {
                choice == BackupRequirement::Optional
            }),
            standby_max_loss: self
                .standby
                .map_or(before.standby_max_loss, |standby| standby.max_loss),
            as_written: before.as_written,
            no_new_privileges: self
                .default_no_new_privileges
                .unwrap_or(before.no_new_privileges),
        };
        if let Some(list) = &self.require {
            spec.require(&list.0);
        }
        validate::cluster_spec(&spec).map_err(|invalid| Error::Usage(invalid.to_string()))?;
        Ok(spec)
    }
}

fn privileges(text: &str) -> Result<String, parse::ParseError> {
    let kinds = match text {
        "none" => Vec::new(),
        "all" => muster_types::privileges::Privilege::ALL.into(),
        list => list
            .split(',')
            .map(|kind| kind.trim().parse())
            .collect::<Result<_, _>>()?,
    };
    Ok(kinds
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(","))
}
