//! Networks on test hosts, with real interfaces and nftables rules.

mod plumbing;
