//! `muster backup` streams the cluster's state from the leader, encrypts it, and writes it to a file.
//!
//! The file gets its name only if the whole backup has arrived and is on the disk. If the daemon or the leader goes
//! away, the command discards what it has received and starts again, so one file never mixes two streams.

use std::{io, path::PathBuf, time::Duration};

use muster_proto::{backup::BackupVerifier, v1};
use muster_types::show;
use tokio::time::Instant;
use tonic::Streaming;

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
const INTERRUPTIONS_MAX: u32 = 5;

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let if_exists = if args.force {
        IfExists::Replace
    } else {
        IfExists::Keep
    };
    let mut file = NewFile::create(&args.file, if_exists)?;
    let daemon = context.connect().await?;
    // Check that the cluster responds before the user types a passphrase. The stream is opened after
    // that, so it does not have to wait for the user.
    daemon
        .control()
        .get_cluster(v1::GetClusterRequest {})
        .await?;
    let secret = args.secret.for_new_backup(context.environment)?;
    let mut interruptions = 0;
    // The start of the present outage. It is `None` until an attempt has failed.
    let mut unavailable_since: Option<Instant> = None;
    let length = loop {
        let is_first_attempt = unavailable_since.is_none();
        match attempt_backup(&daemon, &secret, file).await {
            Ok(length) => break length,
            Err(AttemptError::Fatal(error)) => return Err(error),
            Err(AttemptError::Interrupted) => {
                interruptions += 1;
                if interruptions >= INTERRUPTIONS_MAX {
                    return Err(Error::Failed(ALWAYS_INTERRUPTED.to_owned()));
                }
                unavailable_since = Some(Instant::now());
            }
            Err(AttemptError::Unavailable(error)) => {
                if unavailable_since.is_some_and(|since| since.elapsed() >= RETRY_TIMEOUT) {
                    return Err(error);
                }
                unavailable_since.get_or_insert_with(Instant::now);
            }
        }
        if is_first_attempt {
            context
                .out
                .note("lost the connection to the daemon or the leader; starting the backup again");
        }
        tokio::time::sleep(RETRY_DELAY).await;
        file = NewFile::create(&args.file, if_exists)?;
    };
    context.out.line(format_args!(
        "the backup is in {} ({}); restore it with `muster restore {}` on a host that is in no \
         cluster",
        args.file.display(),
        show::bytes(length),
        words::join(&args.restore_arguments())
    ))
}

impl Args {
    /// Returns the arguments with which `muster restore` opens the file.
    fn restore_arguments(&self) -> Vec<String> {
        let mut arguments = Vec::new();
        if let Some(path) = &self.secret.key_file {
            arguments.extend(["--key-file".to_owned(), path.display().to_string()]);
        }
        if let Some(path) = &self.secret.passphrase_file {
            arguments.extend(["--passphrase-file".to_owned(), path.display().to_string()]);
        }
        arguments.push(self.file.display().to_string());
        arguments
    }
}

/// Reason why an attempt failed. A failed attempt leaves no file behind.
enum AttemptError {
    /// The daemon or the leader went away before any data arrived. The error is shown if this was
    /// the last attempt.
    Unavailable(Error),
    /// The daemon or the leader went away in the middle. Another attempt may succeed.
    Interrupted,
    Fatal(Error),
}

/// Makes one attempt to write the backup to the file. Returns the file's length.
async fn attempt_backup(
    daemon: &Daemon,
    secret: &Secret,
    mut file: NewFile,
) -> Result<u64, AttemptError> {
    let response = daemon.control().backup(v1::BackupRequest {}).await;
    let mut stream = match response.map_err(Error::from) {
        Ok(response) => response.into_inner(),
        Err(error) if error.is_passing() => return Err(AttemptError::Unavailable(error)),
        Err(error) => return Err(AttemptError::Fatal(error)),
    };
    let mut received_chunks = 0;
    match encrypt_stream(&mut stream, secret, &mut file, &mut received_chunks).await {
        Ok(()) => file.finish().map_err(AttemptError::Fatal),
        Err(StreamError::Read(error)) if error.is_passing() && received_chunks == 0 => {
            Err(AttemptError::Unavailable(error))
        }
        Err(StreamError::Read(error)) if error.is_passing() => Err(AttemptError::Interrupted),
        Err(StreamError::Read(error)) => Err(AttemptError::Fatal(error)),
        Err(StreamError::Write(error)) => Err(AttemptError::Fatal(file.unwritable(&error))),
        Err(StreamError::Incomplete) => Err(AttemptError::Fatal(Error::Failed(
            "the backup is incomplete, and no file was written; run the command again".to_owned(),
        ))),
    }
}

/// Encrypts the whole stream into the file. `received_chunks` is valid after an error too.
async fn encrypt_stream(
    stream: &mut Streaming<v1::BackupChunk>,
    secret: &Secret,
    file: &mut NewFile,
    received_chunks: &mut u64,
) -> Result<(), StreamError> {
    let mut sealer = Sealer::new(secret, file.writer()).map_err(StreamError::Write)?;
    let mut verifier = BackupVerifier::default();
    while let Some(chunk) = stream
        .message()
        .await
        .map_err(|status| StreamError::Read(status.into()))?
    {
        *received_chunks += 1;
        verifier.add(&chunk.bytes);
        sealer.write(&chunk.bytes).map_err(StreamError::Write)?;
    }
    if !verifier.is_whole() {
        return Err(StreamError::Incomplete);
    }
    sealer.finish().map_err(StreamError::Write)?;
    Ok(())
}

const ALWAYS_INTERRUPTED: &str = "every attempt lost the connection to the daemon or the leader, and no file was \
                                  written; check with `muster info` that there is a leader, then run the command again";

/// Reason why an open stream closed early.
enum StreamError {
    Read(Error),
    Write(io::Error),
    /// The stream closed without an error, but the backup is incomplete.
    Incomplete,
}
