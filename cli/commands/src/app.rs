//! Parses the whole command line and passes each command to its module.

mod accept;
pub mod advice;
mod command_line;
mod completion;
pub(crate) mod help;
pub(crate) mod usage;

use std::ffi::OsString;

use clap::{
    CommandFactory, FromArgMatches, Parser, Subcommand, error::ErrorKind, parser::ValueSource,
};
use futures_util::FutureExt;

use self::help::HelpLength;
use crate::{
    commands::{
        address, audit, backup, ca, cert, cluster, contexts, cp, dial_stdio, dns_zone, events,
        file, image, import, job, join_token, local, network, node, notify, port_forward,
        project::{self, ProjectFlags},
        rebalance, registry, route, service, stack,
        standalone::{self, StandaloneCommands},
        stats, status, token, unlock_key, volume,
    },
    connect::{Consent, Host, UserMachine},
    context::Context,
    environment::CommandEnvironment,
    error::Error,
    flags,
    out::{
        Out,
        audience::{self, Audience, RemoteDaemon},
    },
    spec::words,
};

#[derive(Debug, Parser)]
#[command(
    name = "muster",
    version,
    about = "Run services on a cluster of a few hosts",
    long_about = "Muster runs services on a cluster of a few hosts. Run `muster daemon` on every host. All other \
                  commands talk to the daemon of this host, or to the managers of a context. Commands, flags and \
                  columns are the same as in the docker CLI where it has an equivalent.",
    after_help = "Start here:
  muster demo                      try it on this machine; everything is removed afterwards
  muster daemon                    on every host
  muster init                      on the first host; prints the join command for the others
  muster up                        in the directory of a Compose project
  muster ps                        its tasks; also logs, exec, run, restart, stop and down
  muster service create --name web --replicas 3 -p 8000:8000 myapp:1.0.0
  muster service ps web
  muster status                    is anything wrong?

Exit codes: 0 done, 1 rejected or failed, 2 wrong usage."
)]
struct App {
    /// Daemon to use: a socket, ssh://HOST or https://HOST:PORT [env: MUSTER_HOST] [default:
    /// unix:///run/muster/muster.sock]
    // `Host::choose` reads the environment variable. If clap read it, its value would look like a
    // typed flag.
    #[arg(
        short = 'H',
        long,
        global = true,
        value_name = "ADDRESS",
        help_heading = "Global options"
    )]
    host: Option<Host>,
    /// Context to use [env: MUSTER_CONTEXT]
    #[arg(long, global = true, help_heading = "Global options")]
    context: Option<String>,
    #[command(flatten, next_help_heading = "Project options")]
    project: ProjectFlags,
    /// Whether the command removes something.
    #[arg(skip)]
    removes: bool,
    #[arg(skip)]
    consent: Consent,
    /// The names of the commands, outermost first.
    #[arg(skip)]
    path: Vec<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Up(project::up::Args),
    Down(project::down::Args),
    Ps(project::ps::Args),
    Logs(project::logs::Args),
    Run(Box<project::run::Args>),
    Restart(project::restart::Args),
    Stop(project::stop::Args),
    Start(project::start::Args),
    /// Manage services
    #[command(subcommand)]
    Service(service::Command),
    /// Manage stacks: whole applications from Compose files
    #[command(subcommand)]
    Stack(stack::Command),
    /// Manage jobs with a schedule
    #[command(subcommand)]
    Job(job::Command),
    /// Manage nodes
    #[command(subcommand)]
    Node(node::Command),
    /// Manage networks
    #[command(subcommand)]
    Network(network::Command),
    /// Show the routes, which lead from host names to services
    #[command(subcommand)]
    Route(route::Command),
    /// Manage the certificates of routes
    #[command(subcommand)]
    Cert(cert::Command),
    /// Manage the DNS zones in which the cluster changes records
    #[command(subcommand)]
    DnsZone(dns_zone::Command),
    /// Manage the public names whose records follow the nodes
    #[command(subcommand)]
    Address(address::Command),
    /// Manage volumes
    #[command(subcommand)]
    Volume(volume::Command),
    /// Manage the places that backups go to
    #[command(subcommand)]
    BackupStore(backup::store::Command),
    /// Manage the images of this host and of the cluster
    #[command(subcommand)]
    Image(image::Command),
    /// Manage secrets, which containers read as files
    #[command(subcommand)]
    Secret(file::Secret),
    /// Manage configs, which containers read as files
    #[command(subcommand)]
    Config(file::Config),
    /// Log the cluster in to registries, for pulls of private images
    #[command(subcommand)]
    Registry(registry::Command),
    /// Set up and upgrade a cluster, and change its settings
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// Manage the clusters that you reach from this machine
    #[command(subcommand)]
    Context(contexts::Command),
    /// Manage the tokens for remote access
    #[command(subcommand)]
    Token(token::Command),
    /// Manage the webhooks that are notified of problems
    #[command(subcommand)]
    Notify(notify::Command),
    /// Take over a running Docker Swarm
    #[command(subcommand)]
    Import(import::Command),
    Status(status::Args),
    Dashboard(standalone::dashboard::Args),
    Audit(audit::Args),
    DialStdio(dial_stdio::Args),
    Exec(Box<project::exec::Args>),
    Cp(cp::Args),
    PortForward(port_forward::Args),
    Stats(stats::Args),
    Events(events::Args),
    Rebalance(rebalance::Args),
    Init(local::init::Args),
    Join(local::join::Args),
    JoinToken(join_token::Args),
    Leave(local::leave::Args),
    Unlock(local::unlock::Args),
    UnlockKey(unlock_key::Args),
    Ca(ca::Args),
    Backup(backup::create::Args),
    Restore(backup::restore::Args),
    Recover(local::recover::Args),
    Info(local::info::Args),
    Doctor(local::doctor::Args),
    Version(local::version::Args),
    Daemon(standalone::daemon::Args),
    /// Move and stop this host's tasks before the host shuts down; run by muster-shutdown.service
    #[command(
        hide = true,
        after_help = "Examples:
  muster prepare-shutdown
  muster prepare-shutdown --data-dir /srv/muster

It takes the options of this host's daemon. The node takes tasks again when its daemon restarts."
    )]
    PrepareShutdown(standalone::daemon::Args),
    Guard(standalone::guard::Args),
    NetworkProcess(standalone::network_process::Args),
    Demo(standalone::demo::Args),
    Completion(completion::Args),
}

/// Runs the command line and prints any error. Returns the exit code.
pub fn run(
    args: impl IntoIterator<Item = OsString>,
    out: &mut Out,
    environment: &dyn CommandEnvironment,
    standalone: &dyn StandaloneCommands,
) -> u8 {
    let mut words: Vec<OsString> = args.into_iter().collect();
    if dial_stdio::is_docker(&words) {
        words = match dial_stdio::as_docker(&words, environment) {
            Ok(own) => own,
            Err(error) => return exit_code(Err(error), out),
        };
    }
    match parse(&mut words, out) {
        Ok(mut app) => {
            let outcome = app.host(environment).and_then(|mut host| {
                out.audience = app.audience(&host);
                host.user_machine = match app.command {
                    Command::DialStdio(_) => UserMachine::Remote,
                    _ if standalone.has_daemon() => UserMachine::Local,
                    _ => UserMachine::ClientOnly,
                };
                host.consent = app.consent;
                if let Some(name) = host.context.as_ref().filter(|_| app.removes) {
                    out.note(format_args!("in context {name}"));
                }
                execute(app.command, host, out, environment, standalone)
            });
            let outcome = outcome.and_then(|()| out.flush());
            exit_code(outcome, out)
        }
        Err(code) => code,
    }
}

fn exit_code(outcome: Result<(), Error>, out: &mut Out) -> u8 {
    let Err(error) = outcome else { return 0 };
    out.error(&error);
    error.exit_code()
}

/// Returns the command as declared, without the changes of [`flags::alike`].
pub(crate) fn plain() -> clap::Command {
    accept::add_to(App::command())
}

/// Parses a valid line of a long-lived process without building the other commands, whose code and memory would
/// stay resident. Returns `None` for all other lines, including requests for help.
fn parse_long_lived(words: &[OsString]) -> Option<App> {
    fn args<A: clap::Args>(words: &[OsString]) -> Option<A> {
        let command = flags::alike(A::augment_args(clap::Command::new("muster")));
        A::from_arg_matches(&command.try_get_matches_from(words).ok()?).ok()
    }
    let words = words.get(1..)?;
    let command = match words.first()?.to_str()? {
        "daemon" => Command::Daemon(args(words)?),
        "guard" => Command::Guard(args(words)?),
        "network-process" => Command::NetworkProcess(args(words)?),
        _ => return None,
    };
    Some(App {
        host: None,
        context: None,
        project: ProjectFlags::default(),
        removes: false,
        consent: Consent::default(),
        path: Vec::new(),
        command,
    })
}

/// Returns the exit code as an error if nothing is left to do: help was shown, or the line was
/// rejected.
fn parse(words: &mut Vec<OsString>, out: &mut Out) -> Result<App, u8> {
    if let Some(app) = parse_long_lived(words) {
        return Ok(app);
    }
    let mut command = flags::alike(plain());
    usage::hosts::rename(&command, words);
    let mut typed: Vec<String> = words
        .iter()
        .skip(1)
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    if let Some(position) = usage::compose::position(&command, &typed) {
        typed.remove(position);
        words.remove(position + 1);
    }
    let matches = command
        .try_get_matches_from_mut(words.iter())
        .map_err(|error| report_clap_error(error, &command, &typed, out))?;
    let mut app = App::from_arg_matches(&matches)
        .map_err(|error| report_clap_error(error, &command, &typed, out))?;
    let warning = usage::check_accepted(&matches, &command, &typed)
        .map_err(|error| exit_code(Err(error), out))?;
    out.warn(warning.as_slice());

    let consent = accept::read(&matches).map(Consent::of_command);
    app.consent = consent.unwrap_or_default();
    let (path, innermost) = usage::innermost(&matches);
    if let Command::Exec(args) = &mut app.command {
        args.has_chosen_input =
            innermost.value_source("interactive") == Some(ValueSource::CommandLine);
    }
    app.pass_on_project_flags(&path)
        .map_err(|error| exit_code(Err(error), out))?;
    app.removes = path
        .last()
        .is_some_and(|verb| ["rm", "prune", "reset", "leave", "down"].contains(&verb.as_str()));
    app.path = path;
    Ok(app)
}

/// Prints requested help to stdout and mistakes to stderr. Returns the exit code.
fn report_clap_error(
    error: clap::Error,
    root: &clap::Command,
    words: &[String],
    out: &mut Out,
) -> u8 {
    if let Err(wrong_dashes) = usage::check_rejected(&error, root, words) {
        return exit_code(Err(wrong_dashes), out);
    }
    let (path, _) = usage::split_at_command(root, words);
    let requested = match error.kind() {
        ErrorKind::DisplayHelp => help::page(&path, HelpLength::requested(words), out.screen),
        ErrorKind::DisplayVersion => help::shown(&error.render(), out.screen),
        // Clap would list the commands in one line, including hidden ones.
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand => {
            out.note(help::page(&path, HelpLength::Short, out.screen).trim_end());
            return Error::EXIT_USAGE;
        }
        _ => {
            out.note(usage::message(error, root, words).trim_end());
            return Error::EXIT_USAGE;
        }
    };
    let outcome = out.bytes(requested.as_bytes()).and_then(|()| out.flush());
    exit_code(outcome, out)
}

impl App {
    /// Hands the project's flags before the command's name to the command. `path` has the names of the commands.
    fn pass_on_project_flags(&mut self, path: &[String]) -> Result<(), Error> {
        let leading = std::mem::take(&mut self.project);
        if leading.is_empty() {
            return Ok(());
        }
        let Some(flags) = self.project_flags() else {
            return Err(Error::Usage(format!(
                "`muster {0}` takes no -f, -p or other project option before its name; see `muster {0} --help`",
                path.join(" ")
            )));
        };
        flags.add_leading(leading);
        Ok(())
    }

    /// Returns `None` for a command that knows no project.
    fn project_flags(&mut self) -> Option<&mut ProjectFlags> {
        Some(match &mut self.command {
            Command::Up(args) => &mut args.project,
            Command::Down(args) => &mut args.project,
            Command::Ps(args) => &mut args.project,
            Command::Logs(args) => &mut args.project,
            Command::Run(args) => &mut args.project,
            Command::Restart(args) => &mut args.project,
            Command::Stop(args) => &mut args.project,
            Command::Start(args) => &mut args.project,
            Command::Exec(args) => &mut args.project,
            Command::Cp(args) => &mut args.project,
            Command::PortForward(args) => &mut args.project,
            _ => return None,
        })
    }

    fn audience(&mut self, host: &Host) -> Audience {
        let is_remote = host.socket().is_none();
        let cluster_options = match (&self.host, &self.context) {
            (Some(_), _) => is_remote.then(|| words::join(&["-H".to_owned(), host.to_string()])),
            (None, Some(name)) => Some(words::join(&["--context".to_owned(), name.clone()])),
            (None, None) => None,
        };
        let project_options = self.project_flags().filter(|flags| !flags.is_empty());
        Audience {
            cluster_options,
            project_options: project_options.map(|flags| words::join(&flags.words())),
            remote: is_remote.then(|| RemoteDaemon {
                address: host.to_string(),
                context: host.context.clone(),
                is_subject: audience::is_host_command(&self.path.join(" ")),
            }),
        }
    }

    /// Returns the daemon that the command talks to.
    fn host(&self, environment: &dyn CommandEnvironment) -> Result<Host, Error> {
        let given = self.host.clone();
        let choose = || Host::choose(given.clone(), self.context.as_deref(), environment);
        match self.command {
            // The images are for the user's daemon.
            Command::Demo(ref args) if !args.images.is_empty() => choose()?.single(),
            Command::Daemon(_)
            | Command::PrepareShutdown(_)
            | Command::Guard(_)
            | Command::NetworkProcess(_)
            | Command::Demo(_)
            | Command::Completion(_)
            | Command::DialStdio(_)
                if self.context.is_some() =>
            {
                Err(Error::Usage(
                    "this command does not use a context; leave --context out".to_owned(),
                ))
            }
            // The remote user's own contexts must not redirect it.
            Command::DialStdio(_)
                if given.is_none()
                    && environment
                        .variable("MUSTER_HOST")
                        .is_none_or(|host| host.is_empty()) =>
            {
                Ok(Host::usual())
            }
            Command::Cluster(cluster::Command::Setup(_)) => {
                if given.is_some() || self.context.is_some() {
                    return Err(Error::Usage(
                        "this command works on the hosts that it names; leave --host and --context out, and name \
                         its context with --name"
                            .to_owned(),
                    ));
                }
                Ok(Host::usual())
            }
            Command::Context(contexts::Command::Show) => choose(),
            // These repair a choice that fails.
            Command::Context(contexts::Command::Ls(_)) => Ok(choose().unwrap_or_default()),
            Command::Context(_) => Ok(Host::usual()),
            Command::Image(ref command) if command.concerns_cluster() => choose(),
            Command::Network(network::Command::Connect(_) | network::Command::Disconnect(_))
            | Command::Image(_)
            | Command::Unlock(_)
            | Command::Doctor(_) => choose()?.single(),
            Command::Init(_)
            | Command::Join(_)
            | Command::Leave(_)
            | Command::Restore(_)
            | Command::Recover(_) => choose()?.single()?.explicit(self.context.is_some()),
            Command::Daemon(_) if given.is_some() => Err(Error::Usage(
                "`muster daemon` takes no --host; choose its socket with --socket".to_owned(),
            )),
            Command::PrepareShutdown(_) if given.is_some() => Err(Error::Usage(
                "`muster prepare-shutdown` takes no --host; name the daemon's socket with --socket"
                    .to_owned(),
            )),
            Command::Guard(_)
            | Command::NetworkProcess(_)
            | Command::Demo(_)
            | Command::Completion(_)
                if given.is_some() =>
            {
                Err(Error::Usage(
                    "this command does not connect to a daemon; leave --host out".to_owned(),
                ))
            }
            Command::Daemon(_)
            | Command::PrepareShutdown(_)
            | Command::Guard(_)
            | Command::NetworkProcess(_)
            | Command::Demo(_)
            | Command::Completion(_) => Ok(Host::usual()),
            Command::Service(_)
            | Command::Stack(_)
            | Command::Up(_)
            | Command::Down(_)
            | Command::Ps(_)
            | Command::Logs(_)
            | Command::Run(_)
            | Command::Restart(_)
            | Command::Stop(_)
            | Command::Start(_)
            | Command::Node(_)
            | Command::Network(_)
            | Command::Volume(_)
            | Command::BackupStore(_)
            | Command::Route(_)
            | Command::Cert(_)
            | Command::DnsZone(_)
            | Command::Address(_)
            | Command::Secret(_)
            | Command::Config(_)
            | Command::Registry(_)
            | Command::Cluster(_)
            | Command::Status(_)
            | Command::Exec(_)
            | Command::Cp(_)
            | Command::PortForward(_)
            | Command::Stats(_)
            | Command::Events(_)
            | Command::Rebalance(_)
            | Command::JoinToken(_)
            | Command::UnlockKey(_)
            | Command::Ca(_)
            | Command::Backup(_)
            | Command::Info(_)
            | Command::Token(_)
            | Command::Job(_)
            | Command::Import(_)
            | Command::Notify(_)
            | Command::Audit(_)
            | Command::Dashboard(_)
            | Command::DialStdio(_)
            | Command::Version(_) => choose(),
        }
    }
}

fn execute(
    command: Command,
    host: Host,
    out: &mut Out,
    environment: &dyn CommandEnvironment,
    standalone: &dyn StandaloneCommands,
) -> Result<(), Error> {
    let mut context = Context {
        host,
        out,
        environment,
    };
    // The runtime is generic over its future. A boxed one keeps the binary free of a copy for each
    // command.
    let work = match command {
        Command::Daemon(args) => return standalone.daemon(args),
        Command::PrepareShutdown(args) => {
            let count = standalone.prepare_shutdown(args)?;
            let tasks = if count == 1 { "task" } else { "tasks" };
            return context.out.line(format!("stopped {count} {tasks}"));
        }
        Command::Guard(args) => return standalone.guard(args),
        Command::NetworkProcess(args) => return standalone.network_process(args),
        Command::Demo(args) => {
            args.check()?;
            return standalone.demo(args, context.host);
        }
        Command::Context(command) => return contexts::run(command, &mut context),
        Command::Dashboard(args) => return standalone.dashboard(args, &mut context),
        Command::Completion(args) => completion::run(args, &mut context).boxed_local(),
        Command::Job(command) => job::run(command, &mut context).boxed_local(),
        Command::Import(command) => import::run(command, standalone, &mut context).boxed_local(),
        Command::Token(args) => token::run(args, &mut context).boxed_local(),
        Command::Notify(args) => notify::run(args, &mut context).boxed_local(),
        Command::Audit(args) => audit::run(args, &mut context).boxed_local(),
        Command::DialStdio(args) => dial_stdio::run(args, &mut context).boxed_local(),
        Command::Service(command) => service::run(command, &mut context).boxed_local(),
        Command::Up(args) => project::up::run(args, &mut context).boxed_local(),
        Command::Down(args) => project::down::run(args, &mut context).boxed_local(),
        Command::Ps(args) => project::ps::run(args, &mut context).boxed_local(),
        Command::Logs(args) => project::logs::run(args, &mut context).boxed_local(),
        Command::Run(args) => project::run::run(*args, &mut context).boxed_local(),
        Command::Restart(args) => project::restart::run(args, &mut context).boxed_local(),
        Command::Stop(args) => project::stop::run(args, &mut context).boxed_local(),
        Command::Start(args) => project::start::run(args, &mut context).boxed_local(),
        Command::Stack(command) => stack::run(command, &mut context).boxed_local(),
        Command::Node(command) => node::run(command, &mut context).boxed_local(),
        Command::Network(command) => network::run(command, &mut context).boxed_local(),
        Command::BackupStore(command) => backup::store::run(command, &mut context).boxed_local(),
        Command::Volume(command) => volume::run(command, &mut context).boxed_local(),
        Command::Route(command) => route::run(command, &mut context).boxed_local(),
        Command::DnsZone(command) => dns_zone::run(command, &mut context).boxed_local(),
        Command::Address(command) => address::run(command, &mut context).boxed_local(),
        Command::Cert(command) => cert::run(command, &mut context).boxed_local(),
        Command::Image(command) => image::run(command, &mut context).boxed_local(),
        Command::Secret(command) => file::run_secret(command, &mut context).boxed_local(),
        Command::Config(command) => file::run_config(command, &mut context).boxed_local(),
        Command::Registry(command) => registry::run(command, &mut context).boxed_local(),
        Command::Cluster(command) => cluster::run(command, &mut context).boxed_local(),
        Command::Status(args) => status::run(args, &mut context).boxed_local(),
        Command::Exec(args) => project::exec::run(*args, &mut context).boxed_local(),
        Command::Cp(args) => cp::run(args, &mut context).boxed_local(),
        Command::PortForward(args) => port_forward::run(args, &mut context).boxed_local(),
        Command::Stats(args) => stats::run(args, &mut context).boxed_local(),
        Command::Events(args) => events::run(args, &mut context).boxed_local(),
        Command::Rebalance(args) => rebalance::run(args, &mut context).boxed_local(),
        Command::Init(args) => local::init::run(args, &mut context).boxed_local(),
        Command::Join(args) => local::join::run(args, &mut context).boxed_local(),
        Command::JoinToken(args) => join_token::run(args, &mut context).boxed_local(),
        Command::Leave(args) => local::leave::run(args, &mut context).boxed_local(),
        Command::Unlock(args) => local::unlock::run(args, &mut context).boxed_local(),
        Command::UnlockKey(args) => unlock_key::run(args, &mut context).boxed_local(),
        Command::Ca(args) => ca::run(args, &mut context).boxed_local(),
        Command::Backup(args) => backup::create::run(args, &mut context).boxed_local(),
        Command::Restore(args) => backup::restore::run(args, &mut context).boxed_local(),
        Command::Recover(args) => local::recover::run(args, &mut context).boxed_local(),
        Command::Doctor(args) => local::doctor::run(args, standalone, &mut context).boxed_local(),
        Command::Info(args) => local::info::run(args, &mut context).boxed_local(),
        Command::Version(args) => {
            local::version::run(args, standalone.commit(), &mut context).boxed_local()
        }
    };
    runtime()?.block_on(work)
}

/// Creates a runtime with one thread, which is enough for a command that waits for one daemon. The
/// daemon creates its own runtime.
pub fn runtime() -> Result<tokio::runtime::Runtime, Error> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| {
            Error::Failed(format!(
                "cannot start: {error}; check this user's limits with `ulimit -a`"
            ))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lived_processes_get_the_same_arguments_from_both_parsers() {
        let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        for line in [
            "muster daemon",
            "muster daemon --data-dir /srv/m --log-format JSON",
            "muster network-process --data-dir /srv/m",
        ] {
            let matches = flags::alike(plain()).try_get_matches_from(words(line));
            let expected = App::from_arg_matches(&matches.unwrap()).unwrap();
            let found = parse_long_lived(&words(line)).unwrap();
            assert_eq!(format!("{found:?}"), format!("{expected:?}"));
        }
        for line in [
            "muster",
            "muster status",
            "muster daemon --help",
            "muster daemon --context a",
        ] {
            assert!(parse_long_lived(&words(line)).is_none(), "{line}");
        }
    }

    #[test]
    fn the_command_line_contradicts_itself_nowhere() {
        App::command().debug_assert();
        flags::alike(App::command()).debug_assert();
    }
}
