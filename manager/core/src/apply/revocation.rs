//! Commands that take access away. A restore of an earlier state would undo them, so each store gets the state at once.

use muster_types::access::TokenKind;

use crate::{
    command::{AccessCommand, Command, OtherTokens},
    state::{BackupSubject, State},
};

/// `state` is the one before the command.
pub(super) fn is_in(state: &State, command: &Command) -> bool {
    if let Command::Access(command) = command {
        if let AccessCommand::RemoveToken { id } = &**command {
            // A restore drops all sessions.
            let token = state.access().tokens.get(id);
            return token.is_some_and(|token| token.kind == TokenKind::Token);
        }
        return matches!(
            **command,
            AccessCommand::Revoke { .. } | AccessCommand::Configure(_)
        );
    }
    matches!(
        command,
        Command::RemoveNode { .. }
            | Command::RotateRoot { .. }
            | Command::CreateToken {
                others: OtherTokens::Voided,
                ..
            }
    )
}

pub(super) fn note(state: &mut State) {
    if !state.uses_current_format() {
        return;
    }
    let stores = state.operations().stores.values();
    let writable = stores.filter(|store| !store.is_read_only);
    let names: Vec<String> = writable.map(|store| store.name.clone()).collect();
    for name in names {
        let subject = BackupSubject::State(name);
        state.operations_mut().record_mut(&subject).lacks_revocation = true;
    }
}
