//! `muster unlock-key`, and what other commands say about the key.

use muster_proto::v1::{self, LockChange};

use crate::{connect::Daemon, context::Context, error::Error, out::Out};

/// Show the key that unlocks managers after a start of their daemon
///
/// Managers require it if the cluster was created with `muster init --autolock`, or since `muster
/// cluster update --autolock true`.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster unlock-key
  muster unlock-key --rotate
  muster unlock-key --quiet | ssh host2 muster unlock")]
pub struct Args {
    /// Replace the key first
    ///
    /// A manager that is stopped meanwhile still needs the former key at its next start.
    #[arg(long)]
    pub rotate: bool,
    /// Print only the key
    #[arg(short, long)]
    pub quiet: bool,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let change = if args.rotate {
        LockChange::Rotate
    } else {
        LockChange::Unspecified
    };
    let daemon = context.connect().await?;
    let Some(key) = daemon.change_lock(change, context.out).await? else {
        return Err(Error::Failed(
            "the managers are not locked, so there is no key; lock them with \
             `muster cluster update --autolock true`"
                .to_owned(),
        ));
    };
    if args.quiet {
        return context.out.line(&key);
    }
    print_instructions(&key, context)
}

/// Prints the key, and when it is needed.
pub fn print_instructions(key: &str, context: &mut Context<'_>) -> Result<(), Error> {
    context.out.line(format_args!(
        "after each start of its daemon, a manager is locked until somebody runs `muster unlock` \
         there and types this key:\n\n    {key}\n\nkeep the key in a password manager: if all \
         managers stop, the cluster cannot start without it"
    ))
}

impl Daemon {
    /// Returns the unlock key after the change. `None` if managers start without one.
    pub async fn change_lock(
        &self,
        change: LockChange,
        out: &mut Out,
    ) -> Result<Option<String>, Error> {
        let request = v1::GetUnlockKeyRequest {
            change: change.into(),
        };
        let response = self.control().get_unlock_key(request).await?.into_inner();
        if let Some(former) = response.former_key {
            out.note(format_args!(
                "managers that are stopped or locked at present still need the former key: \
                 {former}"
            ));
        }
        Ok(response.key)
    }
}
