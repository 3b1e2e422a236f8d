//! `muster cluster upgrade` takes all nodes to a new version, with the steps of `docs/upgrades.md`.
//!
//! It checks every host and package, names the breaking changes, and takes a backup before it changes anything. The
//! packages are installed through ssh, so no daemon can replace its own binary. The cluster usually runs the previous
//! release, so the command makes only requests which that release knows.

mod baseline;
mod breaks;
mod hosts;
mod plan;
mod release_notes;
mod revival;
mod rollout;

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use muster_proto::v1::LockChange;
use muster_types::{node::NodeDescription, parse, show, time::Timestamp};
use tokio::time::{Instant, sleep};

use self::{
    baseline::Baseline,
    breaks::ClusterFacts,
    hosts::NodeHost,
    rollout::{PendingHost, Rollout},
};
use super::{
    packages::{self, PackageFlags, Packages, Version},
    shell::{SshAddress, SshFlags},
};
use crate::{
    commands::backup::{self, SecretFlags},
    connect::Daemon,
    context::Context,
    environment::terminal,
    error::Error,
    format::text::one_line,
    out::Out,
    view::{ClusterSummary, NodeView},
};

/// Upgrade all nodes to a new version, one host at a time
///
/// The command checks all hosts and packages, names the breaking changes that may concern the
/// cluster, and takes a backup. It then installs the package through ssh: on the workers, on the
/// other managers, and last on the leader. It unlocks locked managers. Containers keep running.
///
/// The upgrade stops at the first host that does not return. Repeat the command to continue it.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster cluster upgrade --package target/dist --dry-run
  muster cluster upgrade --package target/dist
  muster cluster upgrade --package target/dist --key-file backup.key --yes root@a root@b root@c")]
pub struct Args {
    /// Address for ssh of a node that the context does not reach, as USER@HOST or USER@HOST:PORT
    ///
    /// Without a context, these hosts choose the cluster, and one of them must be a manager.
    /// --trust-new-hosts applies only to the hosts that are named here.
    #[arg(value_name = "HOST")]
    pub hosts: Vec<SshAddress>,
    #[command(flatten)]
    pub packages: PackageFlags,
    #[command(flatten)]
    pub ssh: SshFlags,
    /// Directory for the backup of the cluster's state
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub backup_dir: PathBuf,
    #[command(flatten)]
    pub secret: SecretFlags,
    /// Maximum time for a node to return after its installation
    #[arg(long, value_name = "DURATION", default_value = "3m", value_parser = parse::duration)]
    pub timeout: Duration,
    /// Do not ask for confirmation of the breaking changes
    #[arg(short, long)]
    pub yes: bool,
    /// Check the hosts, and show the breaking changes and the order, without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// Range of `--timeout`. No node returns in less.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_hours(24);

/// Delay between two attempts to reach managers that are starting.
const RETRY_DELAY: Duration = Duration::from_secs(1);

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    if !(TIMEOUT_MIN..=TIMEOUT_MAX).contains(&args.timeout) {
        return Err(Error::Usage(
            "--timeout is out of range; choose one from 1s to 24h".to_owned(),
        ));
    }
    if let Err(error) = tempfile::tempfile_in(&args.backup_dir) {
        return Err(Error::Failed(format!(
            "cannot write the backup to {}: {}; name another directory with --backup-dir",
            args.backup_dir.display(),
            error.kind()
        )));
    }
    let mut packages = Packages::open(&args.packages)
        .await?
        .ok_or_else(packages::missing)?;
    let target = packages.version();

    context.out.note("checking the hosts");
    let mut named = hosts::named(&args.hosts, args.ssh, context.out).await?;
    if !named.is_empty() && context.host.socket().is_some() {
        context.host = hosts::managers_among(&named)?;
    }
    let (daemon, cluster) = match reach_cluster(context).await {
        Ok(reached) => reached,
        Err(error) => {
            let has_started = revival::revive(
                &args.hosts,
                &context.host,
                &mut packages,
                args.dry_run,
                context.out,
            )
            .await?;
            if !has_started {
                return Err(error);
            }
            // The new daemon may be locked, which a second pass reports.
            revival::revive(
                &args.hosts,
                &context.host,
                &mut packages,
                args.dry_run,
                context.out,
            )
            .await?;
            named = hosts::named(&args.hosts, args.ssh, context.out).await?;
            await_cluster(context, args.timeout).await?
        }
    };
    let nodes = daemon.nodes().await?;
    plan::check_versions(&nodes, target, env!("CARGO_PKG_VERSION"))?;
    let hosts = hosts::of_nodes(&cluster.id, &nodes, named, &context.host, context.out).await?;
    let pending = pending_hosts(&nodes, &hosts, &mut packages, context.out).await?;

    let has_concerns = show_breaks(&daemon, &cluster, &nodes, context.out).await?;
    show_order(&nodes, &pending, target, context.out)?;
    let needs_backup = pending.values().any(|host| host.package.is_some());
    let needs_passphrase = needs_backup && args.secret.needs_prompt(context.environment);
    if args.dry_run {
        if needs_backup {
            context.out.line(format_args!(
                "a backup of the cluster's state would be written to {} first",
                args.backup_dir.display()
            ))?;
        }
        if needs_passphrase {
            context.out.line(
                "the command would prompt for its passphrase; a script adds --key-file or --passphrase-file",
            )?;
        }
        return context
            .out
            .line("this was a dry run, and nothing was changed");
    }
    if has_concerns && !args.yes {
        let condition = if needs_passphrase {
            "you have read the breaking changes above, and with --key-file or --passphrase-file for the backup"
        } else {
            "you have read the breaking changes above"
        };
        terminal::confirm_change(
            &format!("upgrade the cluster to {target}? [y/N] "),
            condition,
            context.environment,
        )?;
    }
    if needs_backup {
        let name = backup_name(target, context.environment.now());
        let request = backup::create::Args {
            secret: args.secret,
            force: false,
            file: args.backup_dir.join(name),
        };
        backup::create::run(request, context).await?;
        context.out.flush()?;
    }
    let unlock_key = if cluster.locks_managers {
        daemon
            .change_lock(LockChange::Unspecified, context.out)
            .await?
    } else {
        None
    };
    let rollout = Rollout {
        cluster: daemon.clone(),
        target,
        pending,
        unlock_key,
        timeout: args.timeout,
    };
    rollout.run(context.out).await?;
    confirm_result(&daemon, target, context.out).await
}

async fn reach_cluster(context: &mut Context<'_>) -> Result<(Daemon, ClusterSummary), Error> {
    let daemon = context.connect().await?;
    let cluster = daemon.cluster().await?;
    Ok((daemon, cluster))
}

/// Waits until the managers have a leader.
async fn await_cluster(
    context: &mut Context<'_>,
    limit: Duration,
) -> Result<(Daemon, ClusterSummary), Error> {
    let deadline = Instant::now() + limit;
    loop {
        let reached = reach_cluster(context).await;
        if reached.is_ok() || Instant::now() >= deadline {
            return reached;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns the hosts that have work left by node id, each with its verified package.
async fn pending_hosts(
    nodes: &[NodeView],
    hosts: &BTreeMap<String, NodeHost>,
    packages: &mut Packages,
    out: &mut Out,
) -> Result<BTreeMap<String, PendingHost>, Error> {
    let target = packages.version();
    let mut pending = BTreeMap::new();
    for node in nodes {
        let host = &hosts[&node.id];
        let has_begun = host.has_begun(target);
        if !has_begun {
            plan::check_node(node, host.is_locked())?;
        }
        let baseline = Baseline::stored(&host.facts).filter(|_| has_begun);
        let is_installed = host.has_installed(target);
        let has_returned =
            baseline.is_none() && !host.is_locked() && plan::version_of(node) == Some(target);
        if is_installed && has_returned {
            continue;
        }
        let package = if is_installed {
            None
        } else {
            Some(packages.fetch(&host.shell, &host.facts, out).await?)
        };
        let pending_host = PendingHost {
            shell: host.shell.clone(),
            package,
            has_begun,
            baseline,
        };
        pending.insert(node.id.clone(), pending_host);
    }
    Ok(pending)
}

/// Returns whether a breaking change may concern the cluster. None does once no node runs the previous release.
async fn show_breaks(
    daemon: &Daemon,
    cluster: &ClusterSummary,
    nodes: &[NodeView],
    out: &mut Out,
) -> Result<bool, Error> {
    let mut descriptions = nodes.iter().filter_map(|node| node.description.as_ref());
    if !descriptions.any(NodeDescription::is_previous_release) {
        return Ok(false);
    }
    let concerns = breaks::concerns(&ClusterFacts::read(daemon, cluster, nodes).await?);
    for line in breaks::lines(&concerns) {
        out.line(line)?;
    }
    out.line("the cluster may be unable to go back once its last node is upgraded; see docs/upgrades.md\n")?;
    Ok(!concerns.is_empty())
}

fn show_order(
    nodes: &[NodeView],
    pending: &BTreeMap<String, PendingHost>,
    target: Version,
    out: &mut Out,
) -> Result<(), Error> {
    if pending.is_empty() {
        return out.line(format_args!("no host needs the package of {target}"));
    }
    out.line(format_args!(
        "{} to upgrade to {target}, in this order:",
        show::counted(pending.len(), "host")
    ))?;
    let ids: Vec<&str> = pending.keys().map(String::as_str).collect();
    for node in plan::order(nodes, &ids) {
        let host = &pending[&node.id];
        let part = if node.leader {
            "leader".to_owned()
        } else {
            node.role.to_string()
        };
        let work = host
            .package
            .as_ref()
            .map_or("installed already", |package| package.name.as_str());
        out.line(one_line(&format!(
            "  {} ({part}, {}): {work}",
            node.hostname(),
            host.shell
        )))?;
    }
    out.flush()
}

/// Each run has its own file, so a repeated command keeps the backup from before the first host.
fn backup_name(target: Version, now: Timestamp) -> String {
    let time = now.to_string().replace(['-', ':'], "");
    format!("muster-before-{target}-{time}.backup")
}

/// Reads the nodes again, because one may have joined during the upgrade.
async fn confirm_result(daemon: &Daemon, target: Version, out: &mut Out) -> Result<(), Error> {
    let nodes = daemon.nodes().await?;
    if let Some(node) = nodes
        .iter()
        .find(|node| plan::version_of(node) != Some(target))
    {
        return Err(Error::Failed(format!(
            "{} does not run {target}; repeat this command",
            node.hostname()
        )));
    }
    out.note("upgrade the command line on laptops and in CI jobs too, and check the cluster with `muster status`");
    match nodes.len() {
        1 => out.line(format_args!("the node runs {target}")),
        count => out.line(format_args!("all {count} nodes run {target}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backup_is_named_by_its_version_and_time() {
        let name = backup_name(Version::new(0, 4, 0), Timestamp::from_millis(86_401_500));
        assert_eq!(name, "muster-before-0.4.0-19700102T000001.500Z.backup");
    }
}
