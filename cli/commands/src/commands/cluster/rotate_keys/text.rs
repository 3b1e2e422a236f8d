//! The sentences of `muster cluster rotate-keys`.

use std::collections::BTreeMap;

use muster_proto::v1::{
    self, exposed_credential::Kind as ExposedKind, pending_key::Kind as PendingKind,
};

/// Maximum number of names in a line of progress.
const NAMES_MAX: usize = 5;

pub(super) fn consequences(status: &v1::RotateKeysResponse) -> String {
    let mut lines = vec![format!(
        "these managers get the new keys: {}",
        status.managers.join(", ")
    )];
    if !status.admins.is_empty() {
        lines.push(format!(
            "these tokens stay admins, and can read them: {}",
            status.admins.join(", ")
        ));
    }
    lines.push("the former CA is trusted until all nodes have renewed".to_owned());
    lines.push("all sessions end".to_owned());
    if status.has_local_root {
        lines.push("clients that trust the local root need the new one".to_owned());
    }
    lines.join("\n")
}

/// Returns one line for each kind, and one for each failure.
pub(super) fn pending(all: &[v1::PendingKey]) -> Vec<String> {
    let mut lines = Vec::new();
    let mut waiting = BTreeMap::<_, Vec<&str>>::new();
    for one @ v1::PendingKey {
        name,
        error,
        is_node_down,
        ..
    } in all
    {
        if *is_node_down {
            lines.push(format!(
                "node {name} is down; start it if you trust it, or remove it with \
                 `muster node rm --force {name}`"
            ));
        } else if error.is_empty() {
            waiting.entry(one.kind()).or_default().push(name);
        } else {
            lines.push(format!("{} failed: {error}", activity(one.kind(), name)));
            lines.extend(
                (one.kind() == PendingKind::Backup)
                    .then(|| format!("`muster backup-store backup {name}` repeats it")),
            );
        }
    }
    lines.extend(waiting.into_iter().map(
        |(kind, names)| match names.split_at_checked(NAMES_MAX) {
            Some((first, rest @ [_, ..])) => activity(
                kind,
                &format!("{} and {} more", first.join(", "), rest.len()),
            ),
            Some(_) | None => activity(kind, &names.join(", ")),
        },
    ));
    lines
}

fn activity(kind: PendingKind, names: &str) -> String {
    match kind {
        PendingKind::ClusterKey => format!("sending a new cluster key to {names}"),
        PendingKind::NodeCertificate => format!("sending a certificate of the new CA to {names}"),
        PendingKind::UnlockKey => "replacing the unlock key".to_owned(),
        PendingKind::Store => format!("creating new repositories in store {names}"),
        PendingKind::StoreBusy => format!("waiting for a backup or a restore in store {names}"),
        PendingKind::AcmeAccount => "changing the key of the ACME account".to_owned(),
        PendingKind::Certificate => format!("getting a new certificate for {names}"),
        PendingKind::Revocation => format!("revoking the former certificate of {names}"),
        PendingKind::Backup => format!("backing up the cluster's state to store {names}"),
        PendingKind::Unspecified => format!("waiting for {names}"),
    }
}

pub(super) fn exposed(all: &[v1::ExposedCredential]) -> Vec<String> {
    let mut by_kind = BTreeMap::<_, Vec<&str>>::new();
    for one in all {
        by_kind.entry(one.kind()).or_default().push(&one.name);
    }
    let mut lines = vec!["only you can replace these:".to_owned()];
    for (kind, mut names) in by_kind {
        let (what, step) = advice(kind);
        names.sort_unstable();
        lines.push(
            format!("  {what} {}", names.join(", "))
                .trim_end()
                .to_owned(),
        );
        lines.push(format!("      {step}"));
    }
    lines.push(
        "  passwords in variables, labels and images, and on the volumes of a removed host"
            .to_owned(),
    );
    lines
}

fn advice(kind: ExposedKind) -> (&'static str, &'static str) {
    match kind {
        ExposedKind::Secret => (
            "secrets:",
            "change each where it counts, then in its stack's file, or else with `muster secret update NAME FILE`",
        ),
        ExposedKind::Config => (
            "configs:",
            "if one has a password, run `muster config update NAME FILE`",
        ),
        ExposedKind::Registry => (
            "registry credentials:",
            "change them there, then run `muster registry login`",
        ),
        ExposedKind::ServiceRegistry => (
            "registry credentials of services:",
            "change them there, then deploy with --with-registry-auth",
        ),
        ExposedKind::Token => (
            "tokens that trust a former key of the access port:",
            "run `muster token create --role ROLE NAME` and `muster token rm NAME`",
        ),
        ExposedKind::OwnCertificate => (
            "your own certificates:",
            "run `muster cert add CERTIFICATE` with a new key, and have the former one revoked",
        ),
        ExposedKind::UnrevokedCertificate => (
            "former certificates that are not revoked:",
            "have their authority revoke them",
        ),
        ExposedKind::LocalRoot => (
            "the former local root on clients",
            "remove it there, and install that of `muster cert root`",
        ),
        ExposedKind::AcmeAccount => (
            "ACME account, whose key the authority does not change:",
            "have the authority delete it",
        ),
        ExposedKind::LostAcmeAccount => (
            "the former ACME account, which had another key",
            "have the authority delete it, and update CAA records that name it",
        ),
        ExposedKind::AcmeBinding => (
            "ACME binding:",
            "get a new one, then run `muster cluster update --acme-eab BINDING`",
        ),
        ExposedKind::Store => (
            "stores that a former password opens:",
            "once you need none of the backups, run `muster backup-store rm STORE`",
        ),
        ExposedKind::LogSink => (
            "the URL of the log sink",
            "set it again with `muster cluster update --log-sink URL`, with a new key if it has one",
        ),
        ExposedKind::Unspecified => (
            "others:",
            "run this command on the leader, which has a newer version",
        ),
    }
}
