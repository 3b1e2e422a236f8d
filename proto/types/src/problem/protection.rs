//! The reason and the next step of the problems with backups, restored clusters and firewalls, in words.

use crate::{show, time::Timestamp};

pub(super) fn backup_missing(volume: &str) -> (String, String) {
    (
        "it gets no backups, because the cluster has no store to write them to".to_owned(),
        format!(
            "add one with `muster backup-store add NAME URL`; to do without, run {}, or for all volumes \
             `muster cluster update --backups optional`",
            decline(volume)
        ),
    )
}

pub(super) fn backup_announced(
    volume: &str,
    store: &str,
    size_bytes: Option<u64>,
    begins_at: Timestamp,
) -> (String, String) {
    let size = size_bytes.map(|bytes| format!(" of {}", show::bytes(bytes)));
    (
        format!(
            "it has no schedule, so its data{} gets a daily backup to store {store} from {begins_at} on",
            size.unwrap_or_default()
        ),
        format!(
            "make the first one now with `muster volume backup --store {store} {}`; to do without, run {}",
            show::shell_word(volume),
            decline(volume)
        ),
    )
}

fn decline(volume: &str) -> String {
    format!(
        "`muster volume update --backup-schedule none {}`",
        show::shell_word(volume)
    )
}

pub(super) fn store_inherited(store: &str) -> (String, String) {
    (
        format!(
            "it was restored, and makes no scheduled backups to store {store} while the original may still run"
        ),
        format!(
            "run `muster backup-store update --replace-original {store}` if the original is gone for good, or \
             `muster backup-store update --read-only {store}` for a rehearsal"
        ),
    )
}

pub(super) fn cluster_confined() -> (String, String) {
    (
        "it was restored, so its schedules and webhooks rest, and its containers reach nothing outside of their \
         networks"
            .to_owned(),
        "run `muster cluster update --replace-original` if the original is gone for good; leave a rehearsal as it is"
            .to_owned(),
    )
}

pub(super) fn token_suspended(token: &str) -> (String, String) {
    (
        format!(
            "token {token} is suspended, because it may have been removed after the restored backup"
        ),
        format!(
            "run `muster token confirm {token}` if it is still meant to work, or else `muster token rm {token}`"
        ),
    )
}

pub(super) fn exposed(port: &str, firewall: &str, nodes: &str) -> (String, String) {
    (
        format!(
            "its port {port} is open to everybody on {nodes}, because host mode bypasses {firewall}, which denies it"
        ),
        "publish it with host_ip=ADDRESS or in ingress mode; if it is meant to be public, allow it in that firewall"
            .to_owned(),
    )
}
