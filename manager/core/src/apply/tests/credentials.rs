//! Registry credentials: replacement, removal and their limit.

use muster_types::{file::SealedContent, registry::Registry};

use super::*;
use crate::state::snapshot::Snapshot;
use crate::{
    command::AccessCommand,
    formats::{LOG_FORMAT, PREVIOUS_LOG_FORMAT},
};
use muster_types::id::TokenId;

fn store_credentials(registry: &Registry, username: &str) -> Command {
    Command::StoreCredentials {
        registry: registry.clone(),
        username: username.to_owned(),
        secret: SealedContent::new(username.as_bytes().to_vec()),
    }
}

fn stored(state: &State) -> Vec<(&str, &str)> {
    let credentials = state.all_credentials();
    credentials
        .map(|stored| (stored.registry.as_str(), stored.username.as_str()))
        .collect()
}

#[test]
fn credentials_replace_the_earlier_ones_for_their_registry() {
    let mut log = Log::new();
    let hub = Registry::docker_hub();
    let other = Registry::of_image("ghcr.io/team/app");
    for (registry, username) in [(&other, "anna"), (&hub, "anna"), (&hub, "bert")] {
        log.done(store_credentials(registry, username));
    }
    assert_eq!(
        stored(&log.state),
        [("docker.io", "bert"), ("ghcr.io", "anna")]
    );
    let restored = Snapshot::of(&log.state).into_state();
    assert_eq!(restored.as_ref(), Ok(&log.state));

    log.done(Command::RemoveCredentials {
        registry: hub.clone(),
    });
    assert_eq!(stored(&log.state), [("ghcr.io", "anna")]);
    let again = log.rejected(Command::RemoveCredentials {
        registry: hub.clone(),
    });
    assert_eq!(again, Rejection::NoCredentials(hub));
}

#[test]
fn the_number_of_registries_is_limited() {
    let mut log = Log::new();
    let registry = |number: usize| Registry::of_image(&format!("r{number}.example/app"));
    for number in 0..100 {
        log.done(store_credentials(&registry(number), "anna"));
    }
    let rejected = log.rejected(store_credentials(&registry(100), "anna"));
    assert_eq!(rejected, Rejection::TooManyCredentials { max: 100 });
    log.done(store_credentials(&registry(0), "bert"));
}

#[test]
fn a_command_that_is_rejected_does_not_become_the_first_entry_of_its_format() {
    let mut log = Log::with_service();
    log.state.newest_entry = PREVIOUS_LOG_FORMAT;
    let confirm_unknown_token = Command::from(AccessCommand::ConfirmToken {
        id: TokenId::from_bits(7),
    });
    let before = log.state.clone();
    assert!(check_first(&log.state, &confirm_unknown_token).is_err());
    assert_eq!(log.state, before);
    log.done(Command::AdoptFormat(LOG_FORMAT));
    assert_eq!(
        check_first(&log.state, &confirm_unknown_token),
        Ok(()),
        "the log has such an entry"
    );
}
