//! `muster backup`.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use muster_proto::{backup::BackupVerifier, v1};
use muster_types::show;
use tokio::time::Instant;

use super::{
    file::{IfExists, NewFile},
    seal::{Sealer, Secret},
    secret::SecretFlags,
};
use crate::{connect::Daemon, context::Context, error::Error, spec::words};

/// Back up the state of the cluster to an encrypted file
///
/// The backup is a snapshot of one moment, taken from the leader. It holds the services, nodes,
/// join tokens and the CA's key, which is everything that `muster restore` needs. It does not hold
/// the contents of volumes.
///
/// Only the passphrase or the key file opens the backup. Keep it in another place, because the
/// backup is useless without it.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster backup cluster.backup                            prompts for a passphrase
  muster backup --passphrase-file /root/passphrase /backup/muster-$(date +%F)
  head -c 32 /dev/urandom > /root/backup.key && muster backup --key-file /root/backup.key cluster.backup")]
pub struct Args {
    #[command(flatten)]
    pub secret: SecretFlags,
    /// Overwrite an existing file
    #[arg(short, long)]
    pub force: bool,
    /// Backup file to write; only your user can read it
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}

/// Delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum time without a response. A daemon restart or a leader election takes much less.
const RETRY_TIMEOUT: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 30 });
/// Maximum number of attempts that break off in the middle. Each attempt may take as long as it
/// needs, so only leaders that change all the time reach this limit.
const BROKEN_MAX: u32 = 5;

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let existing = if args.force {
        IfExists::Replace
    } else {
        IfExists::Keep
    };
    let mut file = NewFile::create(&args.file, existing)?;
    let daemon = context.connect().await?;
    // Check that the cluster responds before the user types a passphrase. The stream is opened after
    // that, so it does not have to wait for the user.
    daemon
        .control()
        .get_cluster(v1::GetClusterRequest {})
        .await?;
    let secret = args.secret.choose(context.environment)?;
    let mut broken = 0;
    let mut silent_since = None;
    let length = loop {
        let is_first = broken == 0 && silent_since.is_none();
        match take(&daemon, &secret, file).await {
            Ok(length) => break length,
            Err(AttemptError::Fatal(error)) => return Err(error),
            Err(AttemptError::Broken) => {
                broken += 1;
                if broken >= BROKEN_MAX {
                    return Err(Error::Failed(BROKEN.to_owned()));
                }
                silent_since = Some(Instant::now());
            }
            Err(AttemptError::Unavailable(error)) => {
                if silent_since.is_some_and(|since| since.elapsed() >= RETRY_TIMEOUT) {
                    return Err(error);
                }
                silent_since.get_or_insert_with(Instant::now);
            }
        }
        if is_first {
            context
                .out
                .note("lost the connection to the daemon or the leader; starting the backup again");
        }
        tokio::time::sleep(RETRY_DELAY).await;
        file = NewFile::create(&args.file, existing)?;
    };
    context.out.line(format_args!(
        "the backup is in {} ({}); restore it with `muster restore {}` on a host that is in no \
         cluster",
        args.file.display(),
        show::bytes(length),
        words::join(&args.restore())
    ))
}

impl Args {
    /// Returns the arguments with which `muster restore` opens the file.
    fn restore(&self) -> Vec<String> {
        let file = |path: &Path| path.display().to_string();
        let secret = [
            ("--key-file", &self.secret.key_file),
            ("--passphrase-file", &self.secret.passphrase_file),
        ];
        let named = secret
            .into_iter()
            .filter_map(|(flag, path)| Some([flag.to_owned(), file(path.as_deref()?)]));
        named.flatten().chain([file(&self.file)]).collect()
    }
}

/// Reason why an attempt failed. A failed attempt leaves no file behind.
enum AttemptError {
    /// The daemon or the leader went away before any data arrived. The error is shown if this was
    /// the last attempt.
    Unavailable(Error),
    /// The daemon or the leader went away in the middle. Another attempt may succeed.
    Broken,
    Fatal(Error),
}

/// Makes one attempt. Returns the file's length.
async fn take(daemon: &Daemon, secret: &Secret, mut file: NewFile) -> Result<u64, AttemptError> {
    let mut stream = match daemon
        .control()
        .backup(v1::BackupRequest {})
        .await
        .map_err(Error::from)
    {
        Ok(stream) => stream.into_inner(),
        Err(error) if error.is_passing() => return Err(AttemptError::Unavailable(error)),
        Err(error) => return Err(AttemptError::Fatal(error)),
    };
    let mut chunks: u64 = 0;
    let sealed = async {
        let mut sealer = Sealer::new(secret, file.writer()).map_err(StreamError::Write)?;
        let mut whole = BackupVerifier::default();
        while let Some(chunk) = stream
            .message()
            .await
            .map_err(|status| StreamError::Read(status.into()))?
        {
            chunks += 1;
            whole.add(&chunk.bytes);
            sealer.write(&chunk.bytes).map_err(StreamError::Write)?;
        }
        if !whole.is_whole() {
            return Err(StreamError::Short);
        }
        sealer.finish().map(drop).map_err(StreamError::Write)
    };
    match sealed.await {
        Ok(()) => file.finish().map_err(AttemptError::Fatal),
        Err(StreamError::Read(error)) if error.is_passing() && chunks == 0 => {
            Err(AttemptError::Unavailable(error))
        }
        Err(StreamError::Read(error)) if error.is_passing() => Err(AttemptError::Broken),
        Err(StreamError::Read(error)) => Err(AttemptError::Fatal(error)),
        Err(StreamError::Write(error)) => Err(AttemptError::Fatal(file.unwritable(&error))),
        Err(StreamError::Short) => Err(AttemptError::Fatal(Error::Failed(
            "the backup is incomplete, and no file was written; run the command again".to_owned(),
        ))),
    }
}

const BROKEN: &str = "every attempt lost the connection to the daemon or the leader, and no file \
                      was written; check with `muster info` that there is a leader, then run the \
                      command again";

/// Reason why an open stream closed early.
enum StreamError {
    Read(Error),
    Write(std::io::Error),
    /// The stream closed without an error, but the backup is incomplete.
    Short,
}
