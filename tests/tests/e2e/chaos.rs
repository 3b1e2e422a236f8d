//! Short runs of the chaos tool against real daemons. Longer runs are started by hand.

use clap::Parser;
use muster_chaos::{
    lab,
    run::{BAD_DAYS, BadDaysOptions, Preset, PresetOptions, RunOptions},
    scale::ScaleOptions,
};
use muster_lab::{hosts, require};
use muster_tests::{
    binary,
    released::{self, ReleasedBinary},
    shop,
};

fn no_write_is_lost(preset: Preset, rounds: u32) {
    let options = PresetOptions {
        rounds,
        clients: 3,
        seed: Some(1),
        muster: Some(binary().into()),
        keep: false,
    };
    assert!(
        preset.run(&options).expect("the run completes"),
        "a write was lost or a service did not settle; see output.log"
    );
}

#[muster_lab::test(gate)]
fn a_daemon_killed_while_clients_write_loses_no_acknowledged_write() {
    no_write_is_lost(Preset::KillDaemon, 5);
}

#[muster_lab::test(full, failover)]
fn managers_killed_while_clients_write_lose_no_acknowledged_write() {
    no_write_is_lost(Preset::KillManager, 4);
}

#[muster_lab::test(full, failover)]
fn managers_paused_while_clients_write_lose_no_acknowledged_write() {
    no_write_is_lost(Preset::PauseManager, 2);
}

#[muster_lab::test(full, failover)]
fn managers_cut_off_while_clients_write_lose_no_acknowledged_write() {
    require!(hosts::present());
    no_write_is_lost(Preset::Partition, 4);
}

fn invariants_hold(flags: &[&str]) {
    require!(lab::present());
    let out = format!("--out={}/chaos", std::env::temp_dir().display());
    let words = ["run", "--minutes=0", "--seed=1", "--muster", binary(), &out];
    let options = RunOptions::parse_from([&words, flags].concat());
    let passed = muster_chaos::run::run(&options).expect("the run completes");
    assert!(passed, "an invariant is violated; see output.log");
}

#[muster_lab::test(gate, failover)]
fn all_invariants_hold_when_a_host_loses_power() {
    invariants_hold(&[
        "--engine=embedded",
        "--faults=power-loss",
        "--operations=none",
    ]);
}

#[muster_lab::test(full, failover, minutes = 15)]
fn all_invariants_hold_through_each_fault_and_operation() {
    require!(muster_lab::docker::present());
    let released = require!(ReleasedBinary::of(released::V0_3));
    invariants_hold(&[
        &format!("--released={}", released.path().display()),
        &format!("--except={}", BAD_DAYS.join(",")),
    ]);
}

#[muster_lab::test(full, failover, minutes = 15)]
fn bad_days_end_by_themselves_or_with_their_printed_steps() {
    require!(lab::present());
    let out = format!("--out={}/chaos", std::env::temp_dir().display());
    let options = BadDaysOptions::parse_from(["bad-days", "--seed=1", "--muster", binary(), &out]);
    let passed = muster_chaos::run::run(&options.into()).expect("the run completes");
    assert!(passed, "an invariant is violated; see output.log");
}

#[muster_lab::test(full, failover, minutes = 15)]
fn postgresql_loses_no_row_with_the_host_of_its_primary() {
    require!(muster_lab::docker::present());
    require!(shop::has_images());
    let image = format!("--postgres={}", shop::archive("patroni").display());
    invariants_hold(&[&image, "--faults=power-loss,partition", "--operations=none"]);
}

#[muster_lab::test(full, failover, minutes = 15)]
fn a_stack_fails_over_to_its_standby_as_predicted() {
    invariants_hold(&[
        "--standby",
        "--engine=embedded",
        "--faults=power-loss,partition",
        "--operations=none",
    ]);
}

#[muster_lab::test(full, failover)]
fn simulated_agents_survive_the_loss_of_nodes_and_of_the_leader() {
    require!(hosts::present());
    let words = "scale --nodes=20 --tasks=450 --lost=3 --lease=5 --muster".split(' ');
    let options = ScaleOptions::parse_from(words.chain([binary()]));
    assert!(muster_chaos::scale::run(&options).expect("the run completes"));
}
