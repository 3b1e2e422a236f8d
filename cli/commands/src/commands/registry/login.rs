//! `muster registry login`.

use std::{io, path::Path};

use muster_proto::v1;
use muster_types::{
    parse,
    registry::{Registry, RegistryCredentials, RegistrySecret},
    validate,
};

use crate::{
    connect::Daemon,
    context::Context,
    environment::{CommandEnvironment, terminal::Echo},
    error::Error,
    flags,
    out::Out,
};

/// Maximum size of standard input. It is more than the longest password that managers accept.
const INPUT_BYTES_MAX: usize = 64 << 10;

/// Log the cluster in to a registry
///
/// Every node can then pull images from it. The cluster keeps the password encrypted, and no command
/// shows it. A repeated login replaces the earlier one.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster registry login ghcr.io
  muster registry login --username anna --password-stdin ghcr.io < token.txt")]
pub struct Args {
    /// Name of the user
    #[arg(short, long, value_name = "NAME")]
    pub username: Option<String>,
    /// Password or access token, which other users of this host can see; prefer --password-stdin
    #[arg(short, long, value_name = "PASSWORD")]
    pub password: Option<String>,
    /// Read the password from standard input
    #[arg(long)]
    pub password_stdin: bool,
    /// Address of the registry (default: Docker Hub)
    #[arg(value_name = "SERVER", value_parser = parse::registry)]
    pub server: Option<Registry>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let login = read(args, context.environment, context.out)?;
    validate::credentials(&login).map_err(|invalid| Error::Usage(invalid.to_string()))?;
    let daemon = context.connect().await?;
    daemon.store_login(&login, context.out).await?;
    let registry = &login.registry;
    let user = login.user();
    context.out.line(format_args!(
        "the cluster is logged in to {registry} as {user}"
    ))
}

fn read(
    args: Args,
    environment: &dyn CommandEnvironment,
    out: &mut Out,
) -> Result<RegistryCredentials, Error> {
    let from_stdin = ("--password-stdin", args.password_stdin);
    flags::apart(from_stdin, &[("--password", args.password.is_some())])?;
    if args.password_stdin && args.username.is_none() {
        return Err(Error::Usage(
            "--password-stdin reads only the password; name the user with --username".to_owned(),
        ));
    }
    if args.password.is_some() {
        out.warn(&[
            "--password stays in the shell's history, and other users of this host can see it; \
             use --password-stdin or the prompt"
                .to_owned(),
        ]);
    }
    let registry = args.server.unwrap_or_else(Registry::docker_hub);
    let username = match args.username {
        Some(username) => username,
        None => prompt_for(
            &format!("user name for {registry}: "),
            Echo::Shown,
            environment,
        )?,
    };
    let password = match args.password {
        Some(password) => password,
        None if args.password_stdin => typed_in(environment)?,
        None => prompt_for("password: ", Echo::Hidden, environment)?,
    };
    Ok(RegistryCredentials {
        registry,
        username: username.trim().to_owned(),
        secret: RegistrySecret::Password(password),
    })
}

/// Reads the password from standard input, without the line break that most commands add.
fn typed_in(environment: &dyn CommandEnvironment) -> Result<String, Error> {
    let unreadable = |why: String| {
        Error::Failed(format!(
            "cannot read the password from standard input: {why}; pass it like \
             `login … --password-stdin < FILE`"
        ))
    };
    let input = environment
        .read_at_most(Path::new("-"), INPUT_BYTES_MAX)
        .map_err(|error| unreadable(error.to_string()))?;
    let text = String::from_utf8(input).map_err(|_| unreadable("it is not UTF-8".to_owned()))?;
    let line = text.strip_suffix('\n').unwrap_or(&text);
    Ok(line.strip_suffix('\r').unwrap_or(line).to_owned())
}

fn prompt_for(
    question: &str,
    echo: Echo,
    environment: &dyn CommandEnvironment,
) -> Result<String, Error> {
    match environment.prompt(question, echo) {
        Ok(Some(typed)) => Ok(typed),
        Ok(None) => Err(Error::Failed(
            "there is no terminal to prompt for credentials; use --username and --password-stdin"
                .to_owned(),
        )),
        Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(Error::AlreadyReported),
        Err(error) => Err(Error::Failed(format!(
            "cannot read from the terminal: {error}; use --username and --password-stdin"
        ))),
    }
}

impl Daemon {
    /// Stores the credentials in the cluster after checking them against the registry.
    async fn store_login(&self, login: &RegistryCredentials, out: &mut Out) -> Result<(), Error> {
        let request = v1::StoreLoginRequest {
            login: Some(login.into()),
        };
        let response = self.control().store_login(request).await?.into_inner();
        out.warn(&response.warnings);
        Ok(())
    }
}
