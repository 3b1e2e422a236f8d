//! Checks of this host, for `muster doctor`, `init` and `join`. The daemon runs them if there is one, because
//! only it has the node's settings, rights and certificate. Otherwise the command line calls
//! [`examine_without_daemon`].
//!
//! The engine and the networks define what they need from a host, and this module collects their results.
//! Nothing is repaired. The checks load missing kernel modules and the AppArmor profile, as the daemon would.

mod clock;
mod disk;
mod nodes;
mod security_modules;

use std::{
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture, future::join_all};
use muster_agent::executor::{
    EngineDescription,
    embedded::{self, host::Controllers},
};
use muster_network::plumbing::{self, Firewalls};
use muster_proto::v1::{self, Finding, HostCheck, Severity, doctor_server::Doctor};
use muster_types::node::{EngineHealth, ListenAddress, NodeDescription};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use crate::{
    engine::{self, ChoiceReason, EngineKind, HostSetup},
    host::{Host, locking::LOCKED, membership::Membership},
    identity::record::{Phase, Record},
    settings::{Engine, IpFamilies},
    storage::data_dir,
    transport::advertise,
};

/// Maximum time for one check of the host itself, and the same for `init` and `join`.
const CHECK_MAX: Duration = Duration::from_secs(30);
const QUICK_CHECK_MAX: Duration = Duration::from_secs(3);

/// The settings of a daemon that does not run.
#[derive(Clone, Debug)]
pub struct Options {
    pub data_dir: PathBuf,
    pub listen_addr: ListenAddress,
    pub engine: Engine,
    pub docker_socket: PathBuf,
}

/// The host under examination.
#[derive(Debug)]
struct ExaminedHost {
    data_dir: PathBuf,
    listen_addr: SocketAddr,
    publish_addrs: Vec<std::net::IpAddr>,
    /// The engine whose requirements apply.
    kind: EngineKind,
    /// `None` if the embedded engine is not open. It is then tried in a temporary directory.
    engine: Option<EngineDescription>,
    /// Why Docker Engine is unavailable, for a host that waits for it because the embedded engine failed.
    waits_for_docker: Option<String>,
    is_member: bool,
    membership: Option<Membership>,
    /// False for a command line that is not root.
    has_rights: bool,
}

fn finding(check: HostCheck, severity: Severity, message: impl Into<String>) -> Finding {
    Finding {
        check: check.into(),
        severity: severity.into(),
        message: message.into(),
    }
}

/// Returns one finding for each problem, or a single one that says what is right.
fn problems_or(
    check: HostCheck,
    problems: impl IntoIterator<Item = String>,
    right: impl Into<String>,
) -> Vec<Finding> {
    let problem = |message| finding(check, Severity::Problem, message);
    let mut findings: Vec<Finding> = problems.into_iter().map(problem).collect();
    if findings.is_empty() {
        findings.push(finding(check, Severity::Ok, right));
    }
    findings
}

/// Serves the checks on the local socket.
#[derive(Debug)]
pub(crate) struct Service(pub(crate) Arc<Host>);

#[tonic::async_trait]
impl Doctor for Service {
    async fn examine(
        &self,
        request: Request<v1::ExamineRequest>,
    ) -> Result<Response<v1::ExamineResponse>, Status> {
        let described = self.0.describe().await;
        let (membership, view, engine) =
            described.map_err(|error| Status::failed_precondition(format!("{error:#}")))?;
        let settings = self.0.settings();
        // The reason why the embedded engine was not chosen matters more than that Docker Engine is absent.
        let has_no_engine = (view.kind, settings.engine) == (EngineKind::Docker, Engine::Auto)
            && matches!(view.reason, None | Some(ChoiceReason::NoOther))
            && engine.health != EngineHealth::Ok;
        let waits_for_docker = match &engine.health {
            EngineHealth::Unavailable(why) if has_no_engine => Some(why.clone()),
            EngineHealth::Unavailable(_) | EngineHealth::Ok => None,
        };
        let subject = ExaminedHost {
            data_dir: settings.data_dir.clone(),
            publish_addrs: settings.publish_addrs.clone(),
            listen_addr: self
                .0
                .listen_addr(membership.as_ref().map(|member| &member.record)),
            kind: if has_no_engine {
                EngineKind::Embedded
            } else {
                view.kind
            },
            engine: (!has_no_engine).then_some(engine),
            waits_for_docker,
            is_member: membership.is_some(),
            membership,
            has_rights: true,
        };
        let findings = subject.examine(request.get_ref()).await;
        Ok(Response::new(v1::ExamineResponse { findings }))
    }
}

/// Runs the checks in this process. It leaves the data directory unchanged.
pub async fn examine_without_daemon(options: Options, request: v1::ExamineRequest) -> Vec<Finding> {
    let record = Record::read(&data_dir::member(&options.data_dir));
    let record = record.ok().flatten().filter(|it| it.phase == Phase::Member);
    let kind = match &record {
        Some(record) => Some(engine::recorded(options.engine, record.engine).kind),
        None => engine::named(options.engine),
    };
    let place = HostSetup {
        docker_socket: options.docker_socket,
        agent_dir: data_dir::agent(&options.data_dir),
        engine_dir: data_dir::engine(&options.data_dir),
    };
    let (kind, engine) = match kind {
        Some(EngineKind::Embedded) => (EngineKind::Embedded, None),
        Some(kind) => (kind, Some(describe(kind, &place).await)),
        None => match describe(EngineKind::Docker, &place).await {
            docker if docker.health == EngineHealth::Ok => (EngineKind::Docker, Some(docker)),
            _ => (EngineKind::Embedded, None),
        },
    };
    let subject = ExaminedHost {
        data_dir: options.data_dir,
        publish_addrs: Vec::new(),
        listen_addr: record
            .as_ref()
            .map_or(IpFamilies::Both, |record| record.families)
            .resolve(options.listen_addr),
        kind,
        engine,
        waits_for_docker: None,
        is_member: record.is_some(),
        membership: None,
        has_rights: nix::unistd::geteuid().is_root(),
    };
    let daemon = match (subject.has_rights, subject.is_member) {
        (false, _) => Some("most checks need root or a daemon; run `sudo muster doctor`"),
        (true, true) => Some(
            "this host is in a cluster, but its daemon does not respond; run \
             `systemctl restart muster`",
        ),
        (true, false) => None,
    };
    let daemon = daemon.map(|message| finding(HostCheck::Daemon, Severity::Problem, message));
    let findings = subject.examine(&request).await;
    daemon.into_iter().chain(findings).collect()
}

async fn describe(kind: EngineKind, place: &HostSetup) -> EngineDescription {
    match engine::open(kind, place, engine::nobody(), engine::Role::Guard) {
        Ok(executor) => executor.describe().await,
        Err(error) => engine::unavailable(kind, &error),
    }
}

impl ExaminedHost {
    async fn examine(&self, request: &v1::ExamineRequest) -> Vec<Finding> {
        use HostCheck::{
            Certificates, Cgroups, Clock, Disk, Engine, Firewall, Kernel, Modules, Mtu, Nft, Nodes,
            Ports, Status,
        };
        let is_wanted =
            |check: HostCheck| request.checks.is_empty() || request.checks.contains(&check.into());
        let limit = if request.quick {
            QUICK_CHECK_MAX
        } else {
            CHECK_MAX
        };
        let local: [(HostCheck, BoxFuture<'_, Vec<Finding>>); 11] = [
            (Kernel, async { self.kernel() }.boxed()),
            (Cgroups, async { cgroups() }.boxed()),
            (Engine, self.engine().boxed()),
            (Modules, self.modules().boxed()),
            (Nft, nft().boxed()),
            (Firewall, self.firewall().boxed()),
            (Ports, async { self.ports() }.boxed()),
            (Clock, clock::check().boxed()),
            (Disk, disk::check(self.data_dir.clone()).boxed()),
            (Certificates, certificates().boxed()),
            (Status, async { self.status(request.quick) }.boxed()),
        ];
        let mut running = Vec::new();
        for (check, work) in local.into_iter().filter(|(check, _)| is_wanted(*check)) {
            running.push(self.run(check, work, limit));
        }
        let remote = async {
            if [Nodes, Mtu].into_iter().any(is_wanted) {
                nodes::check(self.membership.as_ref(), request).await
            } else {
                Vec::new()
            }
        };
        let (local, remote) = tokio::join!(join_all(running), remote);
        let findings = local.into_iter().flatten().chain(remote);
        arranged(findings.filter(|it| is_wanted(it.check())).collect())
    }

    async fn run(
        &self,
        check: HostCheck,
        work: BoxFuture<'_, Vec<Finding>>,
        limit: Duration,
    ) -> Vec<Finding> {
        use HostCheck::{Certificates, Cgroups, Engine, Firewall, Kernel, Modules, Nft};
        let needs_root = [Modules, Nft, Firewall].contains(&check);
        let is_for_containers = needs_root || [Kernel, Cgroups, Certificates].contains(&check);
        let why = if is_for_containers && self.kind == EngineKind::Sim {
            "containers are simulated".to_owned()
        } else if (needs_root || check == Engine) && !self.has_rights {
            "needs root".to_owned()
        } else if let Ok(findings) = timeout(limit, work).await {
            return findings;
        } else {
            format!("no result within {} s", limit.as_secs())
        };
        vec![finding(check, Severity::Skipped, why)]
    }

    fn description(&self) -> Option<NodeDescription> {
        Some(self.membership.as_ref()?.agent()?.description())
    }

    fn kernel(&self) -> Vec<Finding> {
        let problem = match self.kind {
            EngineKind::Embedded => embedded::host::check_kernel().err(),
            EngineKind::Docker | EngineKind::Sim => None,
        };
        let release = embedded::host::release();
        let mut findings = problems_or(HostCheck::Kernel, problem, format!("Linux {release}"));
        if self.has_rights {
            findings.extend(security_modules::apparmor(self.kind));
        }
        findings.extend(security_modules::selinux(self.kind));
        findings.extend(gpu());
        findings
    }

    async fn engine(&self) -> Vec<Finding> {
        let (subject, rejoin) = if self.is_member {
            (
                "node",
                ", or run `muster leave` and join again once the embedded engine works",
            )
        } else {
            ("host", "")
        };
        let idle = |why: &String| format!("this {subject} runs no tasks yet: {why}");
        let Some(engine) = &self.engine else {
            let waits = self.waits_for_docker.as_ref().map(|why| idle(why) + rejoin);
            let problems = self.try_embedded().await.err().into_iter().chain(waits);
            return problems_or(HostCheck::Engine, problems, "embedded");
        };
        let problem = match &engine.health {
            EngineHealth::Ok => None,
            EngineHealth::Unavailable(why) => Some(idle(why)),
        };
        let name = format!("{} {}", engine.name, engine.version);
        problems_or(HostCheck::Engine, problem, name)
    }

    async fn try_embedded(&self) -> Result<(), String> {
        let parent = disk::existing(&self.data_dir);
        let trial = tempfile::Builder::new()
            .prefix(".muster-doctor-")
            .tempdir_in(&parent);
        let trial = trial.map_err(|error| {
            format!(
                "cannot write to {0} ({error}); check its file system with `findmnt -T {0}`",
                parent.display()
            )
        })?;
        embedded::check(trial.path()).await
    }

    async fn modules(&self) -> Vec<Finding> {
        // A node that has networks has created the interfaces before.
        let networking = self.description().map(|node| node.networking);
        let has_links = networking.is_some_and(|networking| networking.unavailable.is_none());
        let results = [
            plumbing::probe_modules(has_links).await,
            plumbing::probe_tap(),
        ];
        let problems = results.into_iter().filter_map(Result::err);
        problems_or(
            HostCheck::Modules,
            problems,
            "bridge, vxlan, br_netfilter, tun",
        )
    }

    async fn firewall(&self) -> Vec<Finding> {
        let warning = |message| finding(HostCheck::Firewall, Severity::Warning, message);
        let firewalls = match Firewalls::read().await {
            Ok(firewalls) => firewalls,
            Err(error) => return vec![warning(format!("cannot read the rules: {error}"))],
        };
        let port = self.listen_addr.port();
        let mut problems = Vec::new();
        if !self.listen_addr.ip().is_loopback() {
            problems.extend(firewalls.against_nodes(port));
        }
        problems.extend(firewalls.against_networks());
        if self.kind == EngineKind::Embedded {
            problems.extend(firewalls.against_default_bridge(None));
        }
        let right = format!("blocks neither port {port} nor containers on IPv4");
        let mut findings = problems_or(HostCheck::Firewall, problems, right);
        findings.extend(firewalls.bypassed().into_iter().map(warning));
        if advertise::outward_ipv4().is_none() && advertise::outward_ipv6().is_some() {
            findings.push(warning(
                "containers reach nothing outside the cluster, because they use IPv4 and this host has only \
                 an IPv6 route out; give it IPv4 through NAT, or run such services with --network host, or \
                 network_mode: host in the Compose file"
                    .to_owned(),
            ));
        }
        findings
    }

    fn ports(&self) -> Vec<Finding> {
        let address = self.listen_addr;
        if self.is_member {
            let agent = self.membership.as_ref().and_then(Membership::agent);
            let Some(agent) = agent else {
                let why = "the node does not run";
                return vec![finding(HostCheck::Ports, Severity::Skipped, why)];
            };
            let closed = agent.ingress().closed_ports().borrow().clone();
            let problems = closed.iter().map(ToString::to_string);
            let right = format!("{address} and all published ports are open");
            let absent = self
                .publish_addrs
                .iter()
                .filter(|ip| std::net::UdpSocket::bind((**ip, 0)).is_err());
            let warnings = absent.map(|ip| {
                let message = format!(
                    "this host does not have {ip}; correct --publish-addr, unless it is floating"
                );
                finding(HostCheck::Ports, Severity::Warning, message)
            });
            return warnings
                .chain(problems_or(HostCheck::Ports, problems, right))
                .collect();
        }
        let problem = TcpListener::bind(address).err().map(|error| {
            format!(
                "cannot listen on {address} ({error}); stop the process that \
                 `ss -ltnp sport = :{}` shows, or give the daemon another --listen-addr",
                address.port()
            )
        });
        problems_or(HostCheck::Ports, problem, format!("{address} is free"))
    }

    fn status(&self, is_quick: bool) -> Vec<Finding> {
        let engine = self.engine.iter().flat_map(|it| it.problems.clone());
        let node = self.description().into_iter().flat_map(|it| it.problems);
        let problem = |message| finding(HostCheck::Status, Severity::Problem, message);
        // A node that has just joined may have no session yet.
        let membership = self.membership.as_ref().filter(|_| !is_quick);
        let session = membership.and_then(|membership| {
            if membership.record.is_locked() {
                Some(LOCKED.to_owned())
            } else {
                membership.trouble()
            }
        });
        engine.chain(node).chain(session).map(problem).collect()
    }
}

/// Warns on a host that has NVIDIA's driver, whose CDI file relies on hooks.
fn gpu() -> Option<Finding> {
    let message = "this host has an NVIDIA GPU, which is untested: the hooks of CDI files do not run; \
                   try `nvidia-smi` in a service with --gpus 1, or gpus in the Compose file";
    let has_driver = Path::new("/dev/nvidiactl").exists();
    has_driver.then(|| finding(HostCheck::Kernel, Severity::Warning, message))
}

fn cgroups() -> Vec<Finding> {
    let controllers = Controllers::of_host();
    let version = if controllers.is_unified { 2 } else { 1 };
    let right = format!("v{version} with memory, pids and cpu");
    problems_or(HostCheck::Cgroups, controllers.problems(), right)
}

async fn nft() -> Vec<Finding> {
    let problem = plumbing::probe_nft().await.err();
    problems_or(HostCheck::Nft, problem, "the kernel accepts Muster's rules")
}

async fn certificates() -> Vec<Finding> {
    let check = HostCheck::Certificates;
    let roots = tokio::task::spawn_blocking(embedded::check_host_roots).await;
    vec![match roots {
        Ok(Ok(count)) => finding(check, Severity::Ok, format!("{count} CA certificates")),
        Ok(Err(problem)) => finding(check, Severity::Problem, problem),
        Err(error) => finding(check, Severity::Skipped, error.to_string()),
    }]
}

/// Sorts the findings by check. A cause that several checks find is kept once, and a check with a warning or
/// a problem is not also listed as right.
fn arranged(mut findings: Vec<Finding>) -> Vec<Finding> {
    findings.sort_by_key(|finding| (finding.check, -finding.severity));
    let mut kept: Vec<Finding> = Vec::new();
    for next in findings {
        let is_redundant = |earlier: &Finding| match next.severity() {
            Severity::Warning | Severity::Problem => {
                earlier.severity() >= Severity::Warning && next.message.ends_with(&earlier.message)
            }
            Severity::Unspecified | Severity::Ok | Severity::Skipped => {
                earlier.check == next.check && earlier.severity() >= Severity::Warning
            }
        };
        if !kept.iter().any(is_redundant) {
            kept.push(next);
        }
    }
    kept
}

/// Formats findings for tests.
#[cfg(test)]
fn shown(findings: &[Finding]) -> String {
    let line = |it: &Finding| format!("{:?} {:?}: {}\n", it.check(), it.severity(), it.message);
    findings.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn a_cause_is_listed_once_under_its_first_check() {
        let findings = vec![
            finding(HostCheck::Status, Severity::Problem, "old; upgrade"),
            finding(HostCheck::Clock, Severity::Ok, "synchronized"),
            finding(HostCheck::Clock, Severity::Warning, "differs; set it"),
            finding(
                HostCheck::Engine,
                Severity::Problem,
                "no tasks: old; upgrade",
            ),
            finding(HostCheck::Kernel, Severity::Problem, "old; upgrade"),
            finding(HostCheck::Disk, Severity::Ok, "ext4"),
        ];
        expect![[r"
            Kernel Problem: old; upgrade
            Clock Warning: differs; set it
            Disk Ok: ext4
        "]]
        .assert_eq(&shown(&arranged(findings)));
    }
}
