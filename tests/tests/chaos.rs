//! Short forms of `muster-chaos run` and `scale`. Each has the machine to itself.

use clap::Parser;
use muster_chaos::{lab, run::RunOptions, scale::ScaleOptions};
use muster_require::require;
use muster_tests::{
    machine,
    released::{self, ReleasedBinary},
};

const MUSTER: &str = env!("CARGO_BIN_EXE_muster-under-test");

/// Parses a command line, and runs it in a thread of its own, which loses its network.
fn passes<O: Parser>(run: fn(&O) -> anyhow::Result<bool>, words: &[&str]) -> bool {
    machine::use_alone();
    let run = || run(&O::parse_from([words, &["--muster", MUSTER]].concat()));
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap()
        .unwrap()
}

#[test]
fn all_invariants_hold_through_each_fault_and_operation() {
    require!(lab::present());
    require!(muster_require::command(&["dockerd", "--version"]));
    let released = require!(ReleasedBinary::of(released::BEFORE_SECURITY_OPTIONS));
    let released = format!("--released={}", released.path().display());
    let dir = tempfile::tempdir().unwrap().keep();
    let out = dir.to_str().unwrap();
    let words = ["run", "--minutes=0", "--seed=1", "--out", out, &released];
    assert!(passes::<RunOptions>(muster_chaos::run::run, &words));
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn simulated_agents_survive_the_loss_of_nodes_and_of_the_leader() {
    require!(muster_chaos::hosts::present());
    let words = [
        "scale",
        "--nodes=20",
        "--tasks=450",
        "--lost=3",
        "--lease=5",
    ];
    assert!(passes::<ScaleOptions>(muster_chaos::scale::run, &words));
}
