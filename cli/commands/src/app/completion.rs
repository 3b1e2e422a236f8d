//! `muster completion`. The scripts know commands and flags, and call back for the names of objects.

use std::time::Duration;

use clap_complete::Shell;
use muster_proto::v1;
use muster_types::{next_step::name_in_file, stack::owner};

use super::command_line::{CommandLine, WordKind, is_called};
use crate::{
    app,
    commands::project::{ProjectFlags, current::CurrentProject},
    connect::{Daemon, Host, context_file::ContextFile},
    context::Context,
    environment::CommandEnvironment,
    error::Error,
};

/// Maximum time for which the shell waits for names.
const NAMES_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time for a store's list of backups. It is shorter, so `latest` is offered also if the store is slow.
const BACKUPS_TIMEOUT: Duration = Duration::from_secs(2);

const BASH: &str = r#"
_muster_names() {
    local line=${COMP_LINE:0:COMP_POINT} words names
    read -ra words <<<"${line% *}"
    if [[ ${line##* } != -* ]] && names=$(muster completion bash -- "${words[@]}" 2>/dev/null); then
        COMPREPLY=($(compgen -W "$names" -- "${line##* }"))
        compopt +o default +o bashdefault 2>/dev/null
    else
        _muster "$@"
    fi
}
complete -F _muster_names -o bashdefault -o default muster
"#;
const ZSH: &str = r#"_muster() {
    local names
    if [[ $PREFIX != -* ]] && names=$(muster completion zsh -- "${(@Q)words[1,CURRENT-1]}" 2>/dev/null); then
        compadd -- ${(f)names}
        return
    fi
"#;
const FISH: &str = r#"
complete -c muster -f -n 'set -g __muster_names (muster completion fish -- (commandline -opc) 2>/dev/null)' -a '$__muster_names'
"#;

/// Print a completion script for your shell
///
/// In bash, zsh and fish it also completes the names of services, stacks, nodes, volumes,
/// backups and contexts.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  muster completion bash > /etc/bash_completion.d/muster
  muster completion zsh > \"${fpath[1]}/_muster\"
  muster completion fish > ~/.config/fish/completions/muster.fish")]
pub(crate) struct Args {
    #[arg(value_name = "SHELL", value_parser = clap::builder::EnumValueParser::<Shell>::new())]
    shell: Shell,
    /// Print the names that can follow these words instead
    #[arg(last = true, hide = true)]
    words: Vec<String>,
}

pub(crate) async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    if let [_, words @ ..] = args.words.as_slice() {
        let kind = next_value(words).ok_or(Error::AlreadyReported)?;
        let found =
            tokio::time::timeout(NAMES_TIMEOUT, names(&kind, words, context.environment)).await;
        let mut names = found.map_err(|_| Error::AlreadyReported)??;
        // A node chooses its own name, and the shell would expand it.
        names.retain(|name| muster_types::show::shell_word(name) == *name);
        names.sort();
        names.dedup();
        return names.iter().try_for_each(|name| context.out.line(name));
    }
    // The flags as declared. With those of `flags::alike`, shells would offer files after a switch.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut app::plain(), "muster", &mut script);
    let script = String::from_utf8_lossy(&script).into_owned();
    let script = match args.shell {
        Shell::Bash => script + BASH,
        Shell::Fish => script + FISH,
        Shell::Zsh => script.replacen("_muster() {\n", ZSH, 1),
        _ => script,
    };
    context.out.bytes(script.as_bytes())
}

/// Returns the placeholder that the help has for the next word, such as `SERVICE`.
fn next_value(words: &[String]) -> Option<String> {
    let root = app::plain();
    let all = [words, &[String::new()]].concat();
    let line = CommandLine::read(&root, &all);
    let command = line
        .path
        .iter()
        .try_fold(&root, |command, name| command.find_subcommand(name))?;
    let argument = match line.words.last()?.0 {
        WordKind::Value => {
            let long = words.last()?.strip_prefix("--")?;
            command
                .get_arguments()
                .chain(root.get_arguments())
                .find(|flag| is_called(flag, long))?
        }
        WordKind::Argument => {
            let repeated = command
                .get_positionals()
                .last()
                .filter(|last| matches!(last.get_action(), clap::ArgAction::Append));
            command
                .get_positionals()
                .nth(line.of(WordKind::Argument).count() - 1)
                .or(repeated)?
        }
        WordKind::Flag | WordKind::Literal | WordKind::Program => return None,
    };
    Some(
        argument
            .get_value_names()?
            .first()?
            .split(['|', '='])
            .next()?
            .to_owned(),
    )
}

async fn names(
    kind: &str,
    words: &[String],
    environment: &dyn CommandEnvironment,
) -> Result<Vec<String>, Error> {
    let value = |flag: &str| {
        let apart = words
            .windows(2)
            .find(|pair| pair[0] == flag)
            .map(|pair| pair[1].as_str());
        apart.or_else(|| {
            words
                .iter()
                .find_map(|word| word.strip_prefix(flag)?.strip_prefix('='))
        })
    };
    let daemon = async {
        let given = value("-H")
            .or(value("--host"))
            .map(str::parse)
            .transpose()
            .map_err(Error::Usage)?;
        let mut host = Host::choose(given, value("--context"), environment)?;
        host.is_batch = true;
        Daemon::connect(&host).await
    };
    let line = CommandLine::read(&app::plain(), words);
    let group = line.path.first().map_or("", String::as_str);
    // The commands of these groups name their stack or volume first.
    let subject = line.of(WordKind::Argument).next();
    let stack = subject.filter(|_| group == "stack");
    let mut names = match kind {
        "BACKUP" => {
            let listed = async { backup_ids(&daemon.await?, group, subject).await };
            let listed = tokio::time::timeout(BACKUPS_TIMEOUT, listed).await;
            let mut ids = listed.ok().and_then(Result::ok).unwrap_or_default();
            ids.push("latest".to_owned());
            ids
        }
        "CONTEXT" => ContextFile::read(environment)?.names(),
        "NODE" => daemon
            .await?
            .nodes()
            .await?
            .iter()
            .map(|node| node.hostname().to_owned())
            .collect(),
        "VOLUME" => daemon
            .await?
            .list_volumes(Vec::new(), false)
            .await?
            .into_iter()
            .map(|volume| volume.name)
            .collect(),
        "SERVICE" | "STACK" => {
            let listed = daemon
                .await?
                .control()
                .list_services(v1::ListServicesRequest {})
                .await?
                .into_inner();
            let specs = listed
                .services
                .into_iter()
                .filter_map(|summary| summary.service?.spec);
            specs
                .filter_map(|mut spec| {
                    if kind == "STACK" {
                        spec.labels.remove(muster_types::service::STACK_LABEL)
                    } else if let Some(stack) = stack {
                        let is_of_stack = owner(&spec.labels) == Some(stack);
                        is_of_stack.then(|| name_in_file(stack, &spec.name).to_owned())
                    } else {
                        Some(spec.name)
                    }
                })
                .collect()
        }
        _ => return Err(Error::AlreadyReported),
    };
    let takes_short_names =
        crate::out::audience::PROJECT_COMMANDS.contains(&group) || group == "port-forward";
    if kind == "SERVICE" && takes_short_names {
        let flags = ProjectFlags {
            project_name: value("-p").or(value("--project-name")).map(str::to_owned),
            ..ProjectFlags::default()
        };
        if let Ok(project) = CurrentProject::find(&flags, environment) {
            let short_names = short_names(&project, &names);
            names.extend(short_names);
        }
    }
    Ok(names)
}

/// Returns the ids of the backups of the volume or stack that the line names.
async fn backup_ids(
    daemon: &Daemon,
    group: &str,
    subject: Option<&str>,
) -> Result<Vec<String>, Error> {
    match (group, subject) {
        ("volume", Some(name)) => {
            let request = v1::ListBackupsRequest {
                name: name.to_owned(),
                store: String::new(),
            };
            let response = daemon.volumes().list_backups(request).await?;
            let backups = response.into_inner().backups;
            Ok(backups
                .iter()
                .map(|backup| backup.short_id().to_owned())
                .collect())
        }
        ("stack", Some(stack)) => {
            let request = v1::ListStackBackupsRequest {
                stack: stack.to_owned(),
                store: String::new(),
            };
            let response = daemon.volumes().list_stack_backups(request).await?;
            let backups = response.into_inner().backups;
            Ok(backups
                .iter()
                .map(|backup| backup.short_id().to_owned())
                .collect())
        }
        _ => Ok(Vec::new()),
    }
}

/// Returns the short names of the project's services: those of its files, and those among `full_names`.
fn short_names(project: &CurrentProject, full_names: &[String]) -> Vec<String> {
    let prefix = format!("{}_", project.name);
    let deployed = full_names
        .iter()
        .filter_map(|name| name.strip_prefix(&prefix));
    let declared = project.service_keys().map(String::as_str);
    deployed.chain(declared).map(str::to_owned).collect()
}
