//! `muster cp`.

use std::{
    cell::Cell,
    fs::File,
    io::{self, BufReader, BufWriter, ErrorKind, Read, Write},
    net::Shutdown,
    os::unix::net::UnixStream,
    path::Path,
    pin::pin,
    thread,
};

use muster_archive::copy::{self, CopyTarget};
use muster_proto::v1::exec_input::{WriteFiles, begin::Builtin};
use muster_types::show;
use tokio::sync::oneshot;

use super::{
    exec::builtin,
    project::{ProjectFlags, names},
};
use crate::{
    context::Context,
    error::Error,
    format::{progress::Progress, text::one_line},
    out::Screen,
    sending::progress_ticks,
};

/// Maximum number of paths that a warning names.
const NAMES_MAX: usize = 5;

/// Copy files between this machine and a running container
///
/// The container can run on any node, and needs no shell. As with cp -r, a copy goes into the destination if that is a
/// directory, and DIRECTORY/. stands for the contents. Files outside of volumes are lost with their task.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster cp db:/tmp/dump.sql .
  muster cp ./uploads/. web.2:/data/uploads")]
pub struct Args {
    #[command(flatten)]
    pub project: ProjectFlags,
    /// A path on this machine, or SERVICE:PATH, or TASK:PATH
    #[arg(value_name = "SOURCE")]
    pub source: String,
    /// The same for the other side
    #[arg(value_name = "DESTINATION")]
    pub destination: String,
}

/// Returns the container and its path, unless it is a local path.
fn remote(text: &str) -> Option<(&str, &str)> {
    let (name, path) = text.split_once(':')?;
    let is_name = name.starts_with(|first: char| first != '.') && !name.contains('/');
    is_name.then_some((name, if path.is_empty() { "/" } else { path }))
}

/// The part of a copy on this machine. Returns the paths that are left out.
type LocalWork = Box<dyn FnOnce(&UnixStream) -> io::Result<Vec<String>> + Send>;

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let Args {
        project,
        source,
        destination,
    } = &args;
    if [source, destination]
        .iter()
        .any(|path| path.is_empty() || *path == "-")
    {
        return Err(Error::Usage(
            "name a file or a directory; `muster exec -i SERVICE COMMAND` carries the standard input and output"
                .to_owned(),
        ));
    }
    let failed = |error: &dyn std::fmt::Display| {
        Error::Failed(format!("cannot copy {source} to {destination}: {error}"))
    };
    let (name, work, local) = match (remote(source), remote(destination)) {
        (Some((name, path)), None) => {
            let local = download(path, destination).map_err(|error| failed(&error))?;
            (name, Builtin::ReadFiles(path.to_owned()), local)
        }
        (None, Some((name, path))) => {
            let files = WriteFiles {
                path: path.to_owned(),
                name: copy::name_of(source).to_owned(),
            };
            (name, Builtin::WriteFiles(files), upload(source.clone()))
        }
        (_, _) => {
            return Err(Error::Usage(
                "one of the two paths must be in a container, like web:/etc/hosts, and the other on \
                 this machine; begin that with ./ if it has a colon"
                    .to_owned(),
            ));
        }
    };
    let daemon = context.connect().await?;
    let target = names::full_name(project, name, &daemon, context).await?;
    let task = builtin::task(&daemon, &target.name).await?;
    let (own, other) = UnixStream::pair()?;
    own.set_nonblocking(true)?;
    let (done, worked) = oneshot::channel();
    thread::spawn(move || drop(done.send(local(&other))));
    let carried = Cell::new(0);
    let mut progress = Progress::default();
    let joined = {
        let own = tokio::net::UnixStream::from_std(own)?;
        let mut joined = pin!(builtin::join(&daemon, &task, work, own, &carried));
        let mut ticks = progress_ticks();
        loop {
            tokio::select! {
                joined = &mut joined => break joined,
                // The socket closes, so the unfinished file is removed.
                _ = tokio::signal::ctrl_c() => break Err(Error::Failed("interrupted".to_owned())),
                _ = ticks.tick(), if context.out.screen == Screen::Terminal => {
                    progress.show(&format!("copying ({})", show::bytes(carried.get())), context.out);
                }
            }
        }
    };
    progress.end(context.out);
    let left_out = match (joined, worked.await.map_err(io::Error::other).flatten()) {
        (Ok(()), Ok(left_out)) => left_out,
        (Err(error), Ok(_)) => return Err(failed(&error)),
        (Err(error), Err(local)) if is_disconnection(&local) => return Err(failed(&error)),
        (_, Err(local)) => return Err(failed(&local)),
    };
    if !left_out.is_empty() {
        let names = one_line(&show::listed(&left_out, NAMES_MAX));
        context.out.warn(&[format!(
            "sockets, devices and FIFOs are not copied: {names}"
        )]);
    }
    let direction = if remote(source).is_some() {
        "from"
    } else {
        "to"
    };
    context
        .out
        .note(format_args!("copied {direction} {}", task.name()));
    Ok(())
}

fn is_disconnection(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset
    )
}

fn download(source: &str, destination: &str) -> io::Result<LocalWork> {
    // With the dot, the kernel opens nothing but a directory.
    let open = |path: &Path| Ok(File::open(path.join(copy::CONTENTS))?.into());
    let target = CopyTarget::find(destination, copy::name_of(source), None, open)?;
    Ok(Box::new(move |mut socket| {
        let left_out = target.unpack(BufReader::new(socket))?;
        io::copy(&mut socket, &mut io::sink())?;
        Ok(left_out.iter().map(|path| format!("{path:?}")).collect())
    }))
}

fn upload(source: String) -> LocalWork {
    Box::new(move |mut socket| {
        let mut output = BufWriter::new(socket);
        copy::pack(Path::new(&source), &mut output)?;
        output.flush()?;
        socket.shutdown(Shutdown::Write)?;
        let mut left_out = String::new();
        socket.read_to_string(&mut left_out)?;
        Ok(left_out.lines().map(str::to_owned).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_colon_names_a_container_unless_the_text_begins_like_a_path() {
        for (text, expected) in [
            ("web.2:/etc/a:b", Some(("web.2", "/etc/a:b"))),
            ("web:", Some(("web", "/"))),
            ("dump.sql", None),
            ("./10:30.log", None),
            ("logs/10:30.log", None),
            (":/etc", None),
        ] {
            assert_eq!(remote(text), expected, "{text}");
        }
    }
}
