//! `muster cluster setup`: turns hosts that ssh reaches into a cluster, or adds them to one.
//!
//! The command first inspects all hosts and makes a plan. No host is changed before the plan has passed every check.
//! The command keeps no record of its own: each run plans from what the hosts report, so a repeated run continues an
//! interrupted one.

mod apply;
mod firewall;
mod plan;
mod reachability;
mod wait;

use futures_util::{StreamExt, stream};
use muster_proto::v1;
use muster_types::{
    name::check_name,
    parse::{self, Address},
    show::counted,
};

use self::{
    plan::{InspectedHost, Plan, Step},
    wait::{retry_temporary, with_progress},
};
use super::{
    packages::{self, Package, PackageFlags, Packages},
    shell::{Shell, SshAddress, SshFlags},
};
use crate::{
    connect::context_file::ContextFile,
    context::{BatchOutcome, Context},
    error::Error,
    flags::{self, whole},
    out::Out,
    view::NodeView,
};

/// The name of the context of a new cluster, without `--name`.
const CONTEXT_DEFAULT: &str = "cluster";
/// Maximum number of ssh connections at once. A jump host's sshd drops some beyond ten.
const PARALLEL_MAX: usize = 8;

/// Install Muster on hosts through ssh, and form a cluster of them
///
/// Checks all hosts before it changes any. It then installs the package that fits each host, runs
/// the checks of `muster doctor`, forms the cluster, and stores a context for it. Run it again to
/// continue after an interruption. To add hosts later, name one of the managers first.
///
/// Each login must work without a password, and be root or have sudo without a password. No
/// firewall is changed. The commands for the firewall of each host are printed.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster cluster setup --package target/dist root@host1 root@host2 root@host3
  muster cluster setup --package target/dist --dry-run --name prod ops@host1
  muster cluster setup --package target/dist root@host1 root@host4")]
pub struct Args {
    #[command(flatten)]
    packages: PackageFlags,
    /// Name of the context [default: the cluster's present context, or cluster]
    #[arg(long, value_name = "NAME", value_parser = check_name)]
    name: Option<String>,
    /// Number of managers [default: 3, or 1 for fewer than three hosts]
    #[arg(long, value_name = "N", value_parser = whole(1_usize..=7))]
    managers: Option<usize>,
    /// Address at which the other hosts reach a host; can be repeated
    ///
    /// The default is the host's own address at which ssh has arrived.
    #[arg(long, value_name = "HOST=ADDRESS", value_parser = advertised_address)]
    advertise_addr: Vec<(SshAddress, Address)>,
    #[command(flatten)]
    ssh: SshFlags,
    /// Check the hosts and show the plan, but change nothing
    #[arg(long)]
    dry_run: bool,
    /// Hosts for ssh, as USER@HOST or USER@HOST:PORT; the first ones become the managers
    #[arg(required = true, value_name = "HOST")]
    hosts: Vec<SshAddress>,
}

fn advertised_address(text: &str) -> Result<(SshAddress, Address), String> {
    let (host, address) = text
        .split_once('=')
        .ok_or("it names no host; write it like host1=10.0.0.1")?;
    let address = parse::address(address).map_err(|error| flags::reason(&error))?;
    Ok((host.parse()?, address))
}

/// A named host, with what the command does there.
#[derive(Debug)]
struct Target {
    shell: Shell,
    step: Step,
    /// The package to install.
    package: Option<Package>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let addresses = plan::requested_addresses(&args.hosts, &args.advertise_addr)?;
    let packages = Packages::open(&args.packages).await?;
    context.out.note(format_args!(
        "checking {}",
        counted(args.hosts.len(), "host")
    ));
    let (shells, hosts) = inspect_all(&args, addresses, context.out).await?;

    let manager = plan::find_manager(&hosts)?;
    let nodes = match manager {
        Some(index) => with_progress("the leader", context.out, list_nodes(&shells[index])).await?,
        None => Vec::new(),
    };
    let node_ids: Vec<&str> = nodes.iter().map(|node| node.id.as_str()).collect();
    plan::check_members(&hosts, &node_ids)?;
    let size = plan::ClusterSize::of(&nodes);
    let version = packages.as_ref().map(Packages::version);
    let plan = plan::make(&hosts, manager, size, version, args.managers)?;
    let name = choose_context(args.name, &hosts[0], &shells, context)?;
    let targets = fetch_packages(shells, &hosts, &plan, packages, context.out).await?;
    reachability::check(&targets, &hosts, &nodes, context.out).await?;

    for target in &targets {
        context.out.note(describe(target));
    }
    context.out.warn(plan.warning.as_slice());
    if args.dry_run {
        return context.out.line(format_args!(
            "dry run: nothing was changed; the context would be {name}"
        ));
    }

    apply::install_all(&targets, context.out).await?;
    apply::examine_all(&targets, context.out).await?;
    let cluster = apply::form_cluster(&targets, manager.unwrap_or(0), context.out).await?;
    ContextFile::store_cluster(context.environment, &name, &cluster.id, &cluster.nodes)?;
    let nodes = apply::await_nodes(&cluster, context.out).await?;
    report(&name, &cluster.id, &nodes, context)
}

/// Reports every host that cannot be used, not only the first.
async fn inspect_all(
    args: &Args,
    addresses: Vec<Option<Address>>,
    out: &mut Out,
) -> Result<(Vec<Shell>, Vec<InspectedHost>), Error> {
    let mut inspections = stream::iter(args.hosts.iter().zip(addresses))
        .map(|(host, address)| inspect(host, address, args.ssh))
        .buffered(PARALLEL_MAX);
    let mut batch = BatchOutcome::default();
    let mut inspected = Vec::new();
    while let Some(result) = with_progress("the hosts", out, inspections.next()).await {
        batch.note(result.map(|host| inspected.push(host)), out)?;
    }
    batch.outcome()?;
    Ok(inspected.into_iter().unzip())
}

async fn inspect(
    address: &SshAddress,
    requested_address: Option<Address>,
    ssh: SshFlags,
) -> Result<(Shell, InspectedHost), Error> {
    let (shell, facts) = Shell::open(address, ssh).await?;
    let mut daemon_version = None;
    let mut member = None;
    if facts.is_running {
        let request = v1::InfoRequest {
            state_digest: false,
            quorum: true,
        };
        let response = shell.daemon().await?.local().info(request).await;
        let info = response.map_err(on_host(&shell))?.into_inner();
        daemon_version = info.version.parse().ok();
        member = info.membership;
    }
    let host = InspectedHost {
        name: shell.to_string(),
        url: shell.url(),
        facts,
        daemon_version,
        member,
        requested_address,
    };
    Ok((shell, host))
}

/// Returns a function that adds the host to an error of its daemon.
fn on_host<E: Into<Error>>(shell: &Shell) -> impl Fn(E) -> Error {
    move |error| {
        let error: Error = error.into();
        Error::Failed(format!("on {shell}: {error}"))
    }
}

async fn list_nodes(manager: &Shell) -> Result<Vec<NodeView>, Error> {
    let daemon = manager.daemon().await?;
    let nodes = retry_temporary(|| daemon.nodes()).await;
    nodes.map_err(on_host(manager))
}

/// Returns the name of the context, unless it belongs to another cluster.
fn choose_context(
    requested: Option<String>,
    first: &InspectedHost,
    shells: &[Shell],
    context: &Context<'_>,
) -> Result<String, Error> {
    let file = ContextFile::read(context.environment)?;
    let member = first.member.as_ref();
    let cluster_id = member.map(|member| member.cluster_id.as_str());
    let name = requested
        .or_else(|| file.name_of_cluster(cluster_id?))
        .unwrap_or_else(|| CONTEXT_DEFAULT.to_owned());
    let urls: Vec<String> = shells.iter().map(Shell::url).collect();
    file.check_name(&name, cluster_id, &urls)?;
    Ok(name)
}

async fn fetch_packages(
    shells: Vec<Shell>,
    hosts: &[InspectedHost],
    plan: &Plan,
    mut packages: Option<Packages>,
    out: &mut Out,
) -> Result<Vec<Target>, Error> {
    let mut targets = Vec::new();
    for ((shell, host), planned) in shells.into_iter().zip(hosts).zip(&plan.hosts) {
        let mut package = None;
        if planned.needs_package {
            let offered = packages.as_mut().ok_or_else(packages::missing)?;
            package = Some(offered.fetch(&shell, &host.facts, out).await?);
        }
        targets.push(Target {
            shell,
            step: planned.step.clone(),
            package,
        });
    }
    Ok(targets)
}

fn describe(target: &Target) -> String {
    let step = match &target.step {
        Step::Keep { role, .. } => format!("is a {role} already"),
        Step::Promote { .. } => "promote to a manager".to_owned(),
        Step::Init { address } => format!("start the cluster as a manager at {address}"),
        Step::Join { role, address } => format!("join as a {role} at {address}"),
    };
    match &target.package {
        Some(package) => format!("{}: install {}, {step}", target.shell, package.name),
        None => format!("{}: {step}", target.shell),
    }
}

fn report(
    name: &str,
    cluster_id: &str,
    nodes: &[NodeView],
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let size = plan::ClusterSize::of(nodes);
    context.out.line(format_args!(
        "cluster {cluster_id} is ready: {}, {}",
        counted(size.nodes, "node"),
        counted(size.managers, "manager")
    ))?;
    if ContextFile::read(context.environment)?.current.as_deref() == Some(name) {
        context.out.line(format_args!(
            "context {name} is in use; run `muster up` in the directory of a Compose project"
        ))
    } else {
        context.out.line(format_args!(
            "context {name} is stored; switch to it with `muster context use {name}`"
        ))
    }
}
