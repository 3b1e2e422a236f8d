//! The remote end of `ssh://`: joins standard input and output to a socket of this host's daemon.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, Read, Write},
    net::Shutdown,
    os::{fd::AsFd, unix::process::CommandExt},
    path::Path,
};

use crate::{
    connect::{self, Host},
    context::Context,
    environment::CommandEnvironment,
    error::Error,
};

/// Join standard input and output to the daemon's socket; run by remote clients through ssh
#[derive(clap::Args, Clone, Debug)]
#[command(
    hide = true,
    after_help = "Examples:\n  muster dial-stdio\n  muster dial-stdio --docker"
)]
pub struct Args {
    /// Fail unless this host is a manager that has a leader
    #[arg(long)]
    needs_leader: bool,
    /// Use docker.sock beside the daemon's socket, which has Docker's API
    #[arg(long)]
    docker: bool,
}

/// Translates the command line of this binary under the name `docker`, which `DOCKER_HOST=ssh://…` runs. A real docker
/// elsewhere in `PATH` takes over.
pub(crate) fn as_docker(
    words: &[OsString],
    environment: &dyn CommandEnvironment,
) -> Result<Vec<OsString>, Error> {
    let path = environment.variable("PATH").unwrap_or_default();

    if let Some(docker) = std::env::split_paths(&path)
        .filter(|dir| dir.is_absolute())
        .map(|dir| dir.join("docker"))
        .find(|docker| is_other_program(docker))
    {
        let error = std::process::Command::new(&docker).args(&words[1..]).exec();
        return Err(Error::Failed(format!(
            "cannot run {}: {error}; repair or remove it",
            docker.display()
        )));
    }
    let Some(flags) = words[1..].strip_suffix(&["system".into(), "dial-stdio".into()]) else {
        return Err(Error::Usage(
            "this docker is a link to muster, and only serves DOCKER_HOST=ssh://; use `muster`, \
             or install Docker's command line"
                .to_owned(),
        ));
    };
    let own = ["muster", "dial-stdio"]
        .into_iter()
        .chain(flags.is_empty().then_some("--docker"));
    Ok(own.map(Into::into).chain(flags.iter().cloned()).collect())
}

pub(crate) fn is_docker(words: &[OsString]) -> bool {
    words
        .first()
        .is_some_and(|name| Path::new(name).ends_with("docker"))
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let path = context.host.socket().ok_or_else(|| {
        Error::Usage("this command needs a local socket; name one with --host".to_owned())
    })?;
    let path = if args.docker {
        path.with_file_name("docker.sock")
    } else {
        path.to_owned()
    };
    if args.needs_leader {
        let membership = context.connect().await?.membership(true).await?;
        if membership.is_none_or(|member| !member.manager || member.leaderless || member.locked) {
            return Err(Error::Failed(
                "this host is not a manager with a leader; run `muster status` there".to_owned(),
            ));
        }
    }
    let mut host = Host::at(path.clone());
    host.user_machine = context.host.user_machine;
    let socket = connect::open_socket(&host, &path).await?.into_std()?;
    socket.set_nonblocking(false)?;
    let sender = socket.try_clone()?;
    std::thread::spawn(move || {
        drop(pump(io::stdin(), &sender));
        drop(sender.shutdown(Shutdown::Write));
    });
    // The usual standard output would hold back what follows the last newline.
    Ok(pump(
        &socket,
        File::from(io::stdout().as_fd().try_clone_to_owned()?),
    )?)
}

/// Unlike `io::copy`, it does not use `splice`, which can keep a pipe locked while it waits for the socket.
fn pump(mut from: impl Read, mut to: impl Write) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        match from.read(&mut buffer)? {
            0 => return Ok(()),
            count => to.write_all(&buffer[..count])?,
        }
    }
}

/// Returns false for the link from `docker` to this binary.
pub(crate) fn is_other_program(path: &Path) -> bool {
    path.canonicalize().is_ok_and(|file| {
        file.is_file() && !file.ends_with("muster") && Some(file) != std::env::current_exe().ok()
    })
}
