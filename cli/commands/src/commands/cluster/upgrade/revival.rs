//! Gives a cluster its leader back if an earlier run has taken it away.
//!
//! A cluster of one or two managers has no leader while one of them lacks its daemon or is locked. The usual checks
//! need a leader, so this module first completes the installation that the earlier run has begun, and no other.

use super::{
    super::{install::install, packages::Packages, shell::SshAddress},
    hosts,
};
use crate::{connect::Host, error::Error, out::Out};

/// Returns whether a daemon was started. `addresses` are those of the command line, and `managers` has the others.
pub(super) async fn revive(
    addresses: &[SshAddress],
    managers: &Host,
    packages: &mut Packages,
    is_dry_run: bool,
    out: &mut Out,
) -> Result<bool, Error> {
    let mut candidates = addresses.to_vec();
    let urls = managers.ssh_addresses();
    candidates.extend(urls.iter().filter_map(|url| url.parse::<SshAddress>().ok()));
    let mut has_started = false;
    // The cluster's own error names the addresses that do not respond.
    for host in hosts::responding(&candidates).await {
        let address = &host.shell;
        let is_foreign = managers
            .cluster_id()
            .is_some_and(|id| id != host.cluster_id);
        if is_foreign {
            continue;
        }
        if host.is_locked() {
            return Err(Error::Failed(format!(
                "the cluster has no leader, and the manager on {address} is locked; run `muster unlock` there, and \
                 repeat this command"
            )));
        }
        if host.info.is_some() {
            continue;
        }
        let package = packages.fetch(&host.shell, &host.facts, out).await?;
        if is_dry_run {
            return Err(Error::Failed(format!(
                "the cluster has no leader, because an earlier upgrade has left no daemon on {address}; run this \
                 command without --dry-run to install {} there again",
                package.name
            )));
        }
        out.note(format_args!(
            "an earlier run has left no daemon on {address}; installing {} again",
            package.name
        ));
        install(&host.shell, &package).await?;
        has_started = true;
    }
    Ok(has_started)
}
