//! The commands below `muster volume`, and the words for a volume's scope, state and size that they share with the
//! dashboard.
//!
//! A volume is *pinned* if the cluster records which node has its current data. Only such a volume has an id. Any other
//! volume has separate data on each node. Data that is no longer current is called *former data*.
//!
//! The leader makes every change to a volume. These commands send the requests and show the responses.

mod backup_copy;
pub mod backups;
pub mod create;
pub mod export;
mod former;
pub mod import;
pub mod inspect;
pub mod ls;
pub mod operation;
pub mod progress;
pub mod promote;
pub mod prune;
pub mod recover;
pub mod replace;
pub mod rm;
pub mod standby;
pub mod update;

use clap::Subcommand;
use muster_proto::v1::{self, volume::State};
use muster_types::{
    show,
    volume::{SCOPE_CLUSTER, SCOPE_NODE},
};

use crate::{connect::Daemon, context::Context, error::Error};

/// Each command's help is on its arguments.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    Adopt(replace::AdoptArgs),
    Backup(operation::BackupArgs),
    Backups(backups::Args),
    Cancel(operation::CancelArgs),
    Create(create::Args),
    Export(export::Args),
    Import(import::Args),
    Inspect(inspect::Args),
    #[command(visible_alias = "list")]
    Ls(ls::Args),
    Move(operation::MoveArgs),
    Promote(promote::Args),
    Prune(prune::Args),
    Recover(recover::Args),
    Reset(replace::ResetArgs),
    Restore(operation::RestoreArgs),
    #[command(visible_alias = "remove")]
    Rm(rm::Args),
    Update(update::Args),
    Verify(operation::VerifyArgs),
}

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    match command {
        Command::Adopt(args) => replace::adopt(args, context).await,
        Command::Backup(args) => operation::back_up(args, context).await,
        Command::Backups(args) => backups::run(args, context).await,
        Command::Cancel(args) => operation::cancel(args, context).await,
        Command::Move(args) => operation::move_volume(args, context).await,
        Command::Restore(args) => operation::restore(args, context).await,
        Command::Verify(args) => operation::verify(args, context).await,
        Command::Create(args) => create::run(args, context).await,
        Command::Export(args) => export::run(args, context).await,
        Command::Import(args) => import::run(args, context).await,
        Command::Inspect(args) => inspect::run(args, context).await,
        Command::Ls(args) => ls::run(args, context).await,
        Command::Promote(args) => promote::run(args, context).await,
        Command::Prune(args) => prune::run(args, context).await,
        Command::Recover(args) => recover::run(args, context).await,
        Command::Reset(args) => replace::reset(args, context).await,
        Command::Rm(args) => rm::run(args, context).await,
        Command::Update(args) => update::run(args, context).await,
    }
}

impl Daemon {
    /// Returns the volumes with these names or ids, or all volumes if `names` is empty. Unknown names are left out.
    pub async fn list_volumes(
        &self,
        names: Vec<String>,
        with_sizes: bool,
    ) -> Result<Vec<v1::Volume>, Error> {
        let request = v1::ListClusterVolumesRequest {
            names,
            with_sizes,
            with_former: false,
        };
        let response = self.volumes().list_volumes(request).await?;
        Ok(response.into_inner().volumes)
    }

    /// Finds a volume by its name or its id.
    async fn volume(&self, name: &str) -> Result<v1::Volume, Error> {
        let mut volumes = self.list_volumes(vec![name.to_owned()], true).await?;
        volumes.pop().ok_or_else(|| {
            Error::Failed(format!("no volume {name}; `muster volume ls` lists them"))
        })
    }
}

fn is_pinned(volume: &v1::Volume) -> bool {
    !volume.id.is_empty()
}

fn scope(volume: &v1::Volume) -> &'static str {
    if is_pinned(volume) {
        SCOPE_CLUSTER
    } else {
        SCOPE_NODE
    }
}

/// The name of each state, as lists show it and as filters accept it.
const STATE_NAMES: [(State, &str); 9] = [
    (State::New, "new"),
    (State::InUse, "in-use"),
    (State::Unused, "unused"),
    (State::Conflict, "conflict"),
    (State::NodeDown, "node-down"),
    (State::NodeRemoved, "node-removed"),
    (State::Missing, "missing"),
    (State::Superseded, "superseded"),
    (State::Unconfirmed, "unconfirmed"),
];

/// Returns the name of the volume's state.
pub fn state(volume: &v1::Volume) -> &'static str {
    STATE_NAMES
        .iter()
        .find(|(state, _)| *state == volume.state())
        .map_or("unknown", |(_, name)| name)
}

/// Returns the size of a pinned volume's current data. For any other volume, returns the sum over all nodes.
///
/// Returns `None` if there is no such data, or if a part of it has not been measured.
pub fn size_bytes(volume: &v1::Volume) -> Option<u64> {
    let counted_copies = volume
        .copies
        .iter()
        .filter(|copy| copy.is_current || !is_pinned(volume));
    let mut total: Option<u64> = None;
    for copy in counted_copies {
        total = Some(total.unwrap_or(0).saturating_add(copy.size_bytes?));
    }
    total
}

/// Formats a size, or returns a dash if it is unknown.
fn format_size(bytes: Option<u64>) -> String {
    bytes.map_or_else(|| "-".to_owned(), show::bytes)
}
