//! Short runs of the chaos tool against real daemons. Longer runs are started by hand.

use muster_chaos::{
    Options, hosts, kill_daemon,
    managers::{self, FaultKind},
};
use muster_require::require;

use crate::MUSTER;

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .expect("a runtime")
}

fn options(rounds: u32) -> Options {
    Options {
        rounds,
        clients: 3,
        seed: None,
        muster: Some(MUSTER.into()),
        keep: false,
    }
}

#[test]
fn a_daemon_killed_while_clients_write_loses_no_acknowledged_write() {
    let kept_its_word = runtime()
        .block_on(kill_daemon::run(&options(5)))
        .expect("the run completes");
    assert!(kept_its_word, "see the report above");
}

fn managers_stay_consistent(kind: FaultKind, rounds: u32) {
    let kept_their_word = runtime()
        .block_on(managers::run(kind, &options(rounds)))
        .expect("the run completes");
    assert!(kept_their_word, "see the report above");
}

#[test]
fn managers_killed_while_clients_write_lose_no_acknowledged_write() {
    managers_stay_consistent(FaultKind::Kill, 4);
}

#[test]
fn managers_paused_while_clients_write_lose_no_acknowledged_write() {
    managers_stay_consistent(FaultKind::Pause, 2);
}

#[test]
fn managers_cut_off_while_clients_write_lose_no_acknowledged_write() {
    require!(hosts::present());
    managers_stay_consistent(FaultKind::Partition, 4);
}
