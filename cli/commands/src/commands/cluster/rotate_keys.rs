//! `muster cluster rotate-keys`. The managers keep the progress, and this command drives it.

mod text;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_proto::unlock_key::UnlockKey;
use muster_proto::v1::{self, pending_key::Kind, rotate_keys_request::Action};
use muster_types::{parse, show, time::Timestamp};
use tokio::time::{Instant, sleep};
use tonic::Code;

use crate::{
    commands::backup::store::new_password, connect::Daemon, context::Context,
    environment::terminal, error::Error, out::Out,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before a store that has failed is tried again.
const STORE_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Replace every key that a removed manager or a stolen backup has
///
/// Remove the node first. The command replaces the cluster key, the CA, the unlock key, the local root, the keys of the
/// ACME account and of the routes' certificates, and the keys of future backups. It ends all sessions and join tokens.
/// Tasks keep running, and older backups stay readable.
///
/// Keep what it prints to stdout: a new password for each backup store, and the unlock key. At the end, it lists what
/// only you can replace. If it is interrupted, run it again to continue.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster cluster rotate-keys
  muster cluster rotate-keys --status")]
pub struct Args {
    /// Only show what a rotation waits for, or what is left for you
    #[arg(long)]
    pub status: bool,
    /// Maximum time without progress
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, default_value = "2m")]
    pub timeout: Duration,
    /// Give the new keys to this manager that is down, or to this admin token whose creator is gone
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub trust: Vec<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    if args.status && !args.trust.is_empty() {
        return Err(Error::Usage(
            "--status changes nothing; leave out --trust".to_owned(),
        ));
    }
    let daemon = context.connect().await?;
    let first = if args.status {
        Action::Inspect
    } else {
        Action::Check
    };
    let status = call(&daemon, first, &args.trust).await?;
    if args.status {
        return print_status(&status, context.out);
    }
    if status.is_rotating {
        context
            .out
            .note("continuing the rotation that is in progress");
    } else {
        if !args.yes {
            context.out.note(text::consequences(&status));
            terminal::confirm_change(
                "Continue? [y/N] ",
                "the keys may be replaced",
                context.environment,
            )?;
        }
        call(&daemon, Action::Begin, &args.trust).await?;
        context.out.note("all sessions and join tokens have ended");
    }
    let status = tokio::select! {
        finished = follow(daemon, args.timeout, args.trust, context) => finished?,
        _ = tokio::signal::ctrl_c() => return Err(unfinished("it was interrupted")),
    };
    context.out.note("the keys are replaced");
    text::exposed(&status.exposed)
        .iter()
        .for_each(|line| context.out.note(line));
    if !status.admins.is_empty() {
        context.out.note(format_args!(
            "these tokens are still admins, so remove any that you do not trust: {}",
            status.admins.join(", ")
        ));
    }
    // An error would lead to a second rotation.
    let warnings = store_errors(context).await.unwrap_or_else(|_| {
        vec!["the stores were not checked; run `muster backup-store ls`".to_owned()]
    });
    context.out.warn(&warnings);
    Ok(())
}

/// A backup that has the new keys may still lack an image.
async fn store_errors(context: &mut Context<'_>) -> Result<Vec<String>, Error> {
    let mut volumes = context.connect().await?.volumes();
    let listed = volumes
        .list_backup_stores(v1::ListBackupStoresRequest {})
        .await?;
    let errors = listed.into_inner().stores.into_iter().filter_map(|store| {
        let error = Some(store.state?.error).filter(|error| !error.is_empty())?;
        Some(format!("in store {}, {error}", store.name))
    });
    Ok(errors.collect())
}

fn unfinished(why: &str) -> Error {
    Error::Failed(format!(
        "the rotation is not finished; run `muster cluster rotate-keys` again to continue it\n{why}"
    ))
}

async fn call(
    daemon: &Daemon,
    action: Action,
    trusted: &[String],
) -> Result<v1::RotateKeysResponse, Error> {
    let request = v1::RotateKeysRequest {
        action: action.into(),
        trusted: trusted.to_vec(),
        ..Default::default()
    };
    Ok(daemon.access().rotate_keys(request).await?.into_inner())
}

fn print_status(status: &v1::RotateKeysResponse, out: &mut Out) -> Result<(), Error> {
    let (first, rest) = match status.finished_at.map(Timestamp::from_millis) {
        _ if status.is_rotating => (
            "a rotation is not finished; `muster cluster rotate-keys` continues it".to_owned(),
            text::pending(&status.pending),
        ),
        Some(at) => (
            format!("the keys were replaced at {at}"),
            text::exposed(&status.exposed),
        ),
        None => ("the keys were never replaced".to_owned(), Vec::new()),
    };
    [first]
        .into_iter()
        .chain(rest)
        .try_for_each(|line| out.line(line))
}

async fn follow(
    daemon: Daemon,
    timeout: Duration,
    trusted: Vec<String>,
    context: &mut Context<'_>,
) -> Result<v1::RotateKeysResponse, Error> {
    let mut driver = RotationDriver {
        trusted,
        ..Default::default()
    };
    let mut connected = Some(daemon);
    let mut shown = BTreeSet::new();
    let mut progress_at = Instant::now();
    loop {
        // Another manager of the context may have to take over.
        let daemon = match connected.take() {
            Some(daemon) => Ok(daemon),
            None => context.connect().await,
        };
        let lines = match daemon {
            Err(error) => vec![error.to_string()],
            Ok(daemon) => match driver.step(&daemon, context.out).await {
                Ok(status) if !status.is_rotating => return Ok(status),
                Ok(status) => {
                    connected = Some(daemon);
                    text::pending(&status.pending)
                }
                Err(error) if error.is_passing() => vec![error.to_string()],
                // Another run is ahead of this one.
                Err(error) if error.code() == Some(Code::AlreadyExists) => return Err(error),
                Err(error) => return Err(unfinished(&error.to_string())),
            },
        };
        if std::mem::take(&mut driver.has_progressed) {
            progress_at = Instant::now();
        }
        for line in lines.iter().filter(|line| shown.insert((*line).clone())) {
            context.out.note(line);
        }
        if progress_at.elapsed() > timeout {
            let first = format!("there was no progress for {}", show::duration(timeout));
            return Err(unfinished(&[vec![first], lines].concat().join("\n")));
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[derive(Default)]
struct RotationDriver {
    trusted: Vec<String>,

    /// By cluster key and label. A rotation that starts over needs other passwords.
    passwords: BTreeMap<(u64, String), String>,
    store_errors: BTreeMap<String, (Instant, String)>,
    pending: usize,
    has_progressed: bool,
}

impl RotationDriver {
    /// Does all that needs no waiting.
    async fn step(
        &mut self,
        daemon: &Daemon,
        out: &mut Out,
    ) -> Result<v1::RotateKeysResponse, Error> {
        let mut status = call(daemon, Action::Inspect, &[]).await?;
        while status.can_advance {
            status = call(daemon, Action::Advance, &self.trusted).await?;
            self.has_progressed = true;
        }
        for one in &mut status.pending {
            if matches!(one.kind(), Kind::Store | Kind::UnlockKey) {
                one.error = self.replace(daemon, status.cluster_key, one, out).await?;
            }
        }
        self.has_progressed |=
            std::mem::replace(&mut self.pending, status.pending.len()) > status.pending.len();
        Ok(status)
    }

    /// Returns the store's error, which must not hold up the other keys.
    async fn replace(
        &mut self,
        daemon: &Daemon,
        cluster_key: u64,
        pending: &v1::PendingKey,
        out: &mut Out,
    ) -> Result<String, Error> {
        let store = pending.name.as_str();
        let (action, label, new) = if pending.kind() == Kind::Store {
            (
                Action::ReplaceStore,
                format!("password of store {store}"),
                new_password(),
            )
        } else {
            (
                Action::ReplaceUnlockKey,
                "unlock key".to_owned(),
                UnlockKey::from_bytes(rand::random()).to_string(),
            )
        };
        if let Some((_, error)) = self
            .store_errors
            .get(store)
            .filter(|(at, _)| at.elapsed() < STORE_RETRY_DELAY)
        {
            return Ok(error.clone());
        }
        let password = self
            .passwords
            .entry((cluster_key, label.clone()))
            .or_default();
        // Nothing may depend on a password that nobody has seen.
        if password.is_empty() {
            *password = new;
            out.note("keep this outside of the cluster, beside the former one:");
            out.line(format_args!("{label}: {password}"))?;
            out.flush()?;
        }
        let request = v1::RotateKeysRequest {
            action: action.into(),
            store: store.to_owned(),
            secrets: Some(v1::StoreSecrets {
                password: password.clone(),
                ..Default::default()
            }),
            ..Default::default()
        };
        match daemon.access().rotate_keys(request).await {
            Ok(_) => Ok(String::new()),
            Err(status) if status.code() == Code::FailedPrecondition => {
                self.store_errors.insert(
                    store.to_owned(),
                    (Instant::now(), status.message().to_owned()),
                );
                Ok(status.message().to_owned())
            }
            Err(status) => Err(status.into()),
        }
    }
}
