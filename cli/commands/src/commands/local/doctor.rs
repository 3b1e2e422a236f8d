//! `muster doctor`, and the same checks as warnings of `init` and `join`.

use std::path::PathBuf;

use muster_proto::v1::{self, Finding, HostCheck, Severity};
use muster_types::{node::ListenAddress, show::counted};

use crate::{
    commands::standalone::{
        StandaloneCommands,
        daemon::{EngineChoice, listen_addr},
    },
    connect::Daemon,
    context::Context,
    error::Error,
    format::{
        flag::{self, Format},
        list::{Column, List, titles},
    },
};

const WITHOUT_DAEMON: &str = "Options of a daemon that does not run yet";

/// Check this host, and show how to repair each problem
///
/// Checks the kernel, cgroup controllers, container engine, kernel modules, nft, firewall, ports, the
/// connections to and from the other nodes, MTU, clock, disk and CA certificates. It works before and
/// after the host joins a cluster, and as root also without a daemon. It repairs nothing. The exit code
/// is 1 if there is a problem, and 0 if there are only warnings.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster doctor
  muster doctor 10.0.0.1                  before joining the manager at this address
  muster doctor --data-dir /srv/muster    before the first start of a daemon with this option
  muster doctor --format json")]
pub struct Args {
    /// Further hosts to connect to, as HOST or HOST:PORT
    #[arg(value_name = "HOST:PORT", value_parser = super::join::address)]
    pub addresses: Vec<String>,
    /// Output format: table, json or a template; see --help
    #[arg(long, value_name = "FORMAT", default_value = "table", long_help = flag::HELP)]
    pub format: Format,
    #[command(flatten)]
    pub daemon: DaemonOptions,
}

/// The options of `muster daemon` that the checks depend on.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct DaemonOptions {
    /// Its data directory [default: /var/lib/muster]
    #[arg(long, value_name = "DIR", help_heading = WITHOUT_DAEMON)]
    pub data_dir: Option<PathBuf>,
    /// Its address for other nodes [default: :7377]
    #[arg(long, value_name = "IP:PORT", value_parser = listen_addr, help_heading = WITHOUT_DAEMON)]
    pub listen_addr: Option<ListenAddress>,
    /// Its container engine [default: auto]
    #[arg(long, value_enum, help_heading = WITHOUT_DAEMON)]
    pub engine: Option<EngineChoice>,
    /// Its socket of Docker Engine [default: /var/run/docker.sock]
    #[arg(long, value_name = "PATH", help_heading = WITHOUT_DAEMON)]
    pub docker_socket: Option<PathBuf>,
}

const COLUMNS: &[Column] = &[
    Column::new("Check", "CHECK"),
    Column::new("Result", "RESULT"),
    Column::new("Details", "DETAILS"),
];

pub async fn run(
    args: Args,
    standalone: &dyn StandaloneCommands,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let request = v1::ExamineRequest {
        addresses: args.addresses,
        ..Default::default()
    };
    let of_daemon = |severity: Severity, message| Finding {
        check: HostCheck::Daemon.into(),
        severity: severity.into(),
        message,
    };
    let (daemon, mut findings) = match context.connect().await {
        Ok(_) if args.daemon != DaemonOptions::default() => {
            return Err(Error::Usage(
                "the daemon runs, and is checked with its own options; leave out --data-dir, \
                 --listen-addr, --engine and --docker-socket"
                    .to_owned(),
            ));
        }
        Ok(daemon) => {
            let response = daemon.doctor().examine(request).await?.into_inner();
            let daemon = of_daemon(Severity::Ok, context.host.to_string());
            (daemon, response.findings)
        }
        Err(error) if context.host.socket().is_none() => return Err(error),
        Err(error) => {
            let mut options = args.daemon;
            let variable = context.environment.variable("MUSTER_DATA_DIR");
            options.data_dir = options.data_dir.or(variable.map(PathBuf::from));
            let Some(examined) = standalone.examine(options, request) else {
                return Err(error);
            };
            (
                of_daemon(Severity::Warning, error.to_string()),
                examined.await,
            )
        }
    };
    if !findings.iter().any(|it| it.check() == HostCheck::Daemon) {
        findings.insert(0, daemon);
    }
    list(&findings).print(&args.format, context.out)?;
    let problems = findings
        .iter()
        .filter(|it| it.severity() == Severity::Problem);
    match problems.count() {
        0 => Ok(()),
        count => Err(Error::Failed(format!(
            "this host has {}; run `muster doctor` again after the repair",
            counted(count, "problem")
        ))),
    }
}

/// Prints the warnings and problems of these checks, or of all if the list is empty. They never fail the
/// command.
pub(super) async fn warn(daemon: &Daemon, checks: &[HostCheck], context: &mut Context<'_>) {
    let request = v1::ExamineRequest {
        checks: checks.iter().map(|check| (*check).into()).collect(),
        quick: true,
        ..Default::default()
    };
    let Ok(response) = daemon.doctor().examine(request).await else {
        return;
    };
    let findings = response.into_inner().findings.into_iter();
    let warnings = findings.filter(needs_action).map(|finding| finding.message);
    context.out.warn(&warnings.collect::<Vec<_>>());
}

fn needs_action(finding: &Finding) -> bool {
    finding.severity() >= Severity::Warning
}

fn list(findings: &[Finding]) -> List {
    let row = |finding: &Finding, details: &str| {
        let cells = [name(finding.check()), result(finding.severity()), details];
        cells.map(str::to_owned).to_vec()
    };
    let mut table = vec![titles(COLUMNS)];
    for finding in findings {
        // The remedy gets a line of its own.
        match finding.message.rsplit_once("; ") {
            Some((cause, remedy)) if needs_action(finding) => {
                let remedy = vec![String::new(), String::new(), format!("-> {remedy}")];
                table.extend([row(finding, cause), remedy]);
            }
            Some(_) | None => table.push(row(finding, &finding.message)),
        }
    }
    let rows = findings.iter().map(|it| row(it, &it.message));
    List::new(COLUMNS, rows.collect()).with_table(table)
}

fn name(check: HostCheck) -> &'static str {
    match check {
        HostCheck::Unspecified => "other",
        HostCheck::Daemon => "daemon",
        HostCheck::Kernel => "kernel",
        HostCheck::Cgroups => "cgroups",
        HostCheck::Engine => "engine",
        HostCheck::Modules => "modules",
        HostCheck::Nft => "nft",
        HostCheck::Firewall => "firewall",
        HostCheck::Ports => "ports",
        HostCheck::Nodes => "nodes",
        HostCheck::Mtu => "mtu",
        HostCheck::Clock => "clock",
        HostCheck::Disk => "disk",
        HostCheck::Certificates => "certificates",
        HostCheck::Status => "status",
    }
}

fn result(severity: Severity) -> &'static str {
    match severity {
        Severity::Unspecified => "unknown",
        Severity::Ok => "ok",
        Severity::Skipped => "skipped",
        Severity::Warning => "warning",
        Severity::Problem => "problem",
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::out::Out;

    #[test]
    fn a_remedy_has_its_own_line_in_the_table_only() {
        let finding = |check: HostCheck, severity: Severity, message: &str| Finding {
            check: check.into(),
            severity: severity.into(),
            message: message.to_owned(),
        };
        let list = list(&[
            finding(HostCheck::Kernel, Severity::Ok, "Linux 6.1"),
            finding(
                HostCheck::Modules,
                Severity::Problem,
                "no tun; run `modprobe tun`",
            ),
        ]);
        let (mut out, stdout, _) = Out::captured();
        list.print(&Format::Table, &mut out).unwrap();
        list.print(&Format::Json, &mut out).unwrap();
        expect![[r#"
            CHECK     RESULT    DETAILS
            kernel    ok        Linux 6.1
            modules   problem   no tun
                                -> run `modprobe tun`
            {"Check":"kernel","Result":"ok","Details":"Linux 6.1"}
            {"Check":"modules","Result":"problem","Details":"no tun; run `modprobe tun`"}
        "#]]
        .assert_eq(&stdout.text());
    }
}
