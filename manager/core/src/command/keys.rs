//! Commands of a rotation of all keys. They name cluster keys by their ids, and never contain one.

use muster_types::{
    file::SealedContent,
    trust::KeyId,
    version::{RaftId, Version},
};
use serde::{Deserialize, Serialize};

use super::Command;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum KeyCommand {
    /// Ends all sessions and join tokens. Has no effect during a rotation.
    Begin,
    /// Rejected unless the rotation is at `version`.
    Offer {
        version: Version,
        key: KeyId,
    },
    /// The manager has this key on its disk.
    NoteHolder {
        manager: RaftId,
        key: KeyId,
    },
    /// Ends the stage. Rejected unless the rotation is at `version`, and waits for nothing.
    Advance {
        version: Version,
    },
    /// Continues a store in new repositories. Rejected unless its present ones are at `place`.
    ReplaceStore {
        name: String,
        place: String,
        key_directory: String,
        password: SealedContent,
    },
    /// The ACME authority does not change the keys of accounts.
    KeepAccount,
    /// The account has a key that the cluster lacks.
    NoteLostAccount,
    NoteRevocation {
        chain: String,
        is_refused: bool,
    },
    NoteFailure(String),
    /// Adds to [`crate::state::KeyState::exposed_secrets`].
    NoteSecrets(Vec<u64>),
}

impl From<KeyCommand> for Command {
    fn from(command: KeyCommand) -> Self {
        Command::Keys(Box::new(command))
    }
}
