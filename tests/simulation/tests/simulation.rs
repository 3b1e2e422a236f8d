//! Runs seeds, each in its own process.
//! `MUSTER_SEED=17 cargo test -p muster-simulation` runs one seed, and `MUSTER_SEEDS=1..5000` runs
//! many.

use std::{
    env,
    process::{Command, Output},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

/// First and last seed of the full tier.
const SEEDS: (u64, u64) = (1, 200);
/// Last seed of the gate.
const GATE_SEEDS: u64 = 25;
/// Last seed of the runs with a standby in the gate, and in the full tier.
const GATE_STANDBY_SEEDS: u64 = 2;
const STANDBY_SEEDS: u64 = 24;

fn run(seed: u64, more: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_muster-simulation"));
    command
        .args(["--seed", &seed.to_string()])
        .args(more)
        .output()
        .expect("the simulation starts")
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

/// Returns the first and the last seed.
fn seeds() -> (u64, u64) {
    let number = |text: &str| {
        text.trim()
            .parse::<u64>()
            .expect("MUSTER_SEEDS is like 1..5000")
    };
    match env::var("MUSTER_SEEDS") {
        Ok(range) => {
            let (first, last) = range
                .split_once("..")
                .expect("MUSTER_SEEDS is like 1..5000");
            (number(first), number(last))
        }
        Err(_) => (SEEDS.0, GATE_SEEDS),
    }
}

#[test]
fn every_seed_holds() {
    if let Ok(seed) = env::var("MUSTER_SEED") {
        let output = run(
            seed.trim().parse().expect("MUSTER_SEED is a number"),
            &["--print", "everything"],
        );
        println!("{}", said(&output));
        assert!(
            output.status.success(),
            "seed {seed} fails; its trace is printed above"
        );
        return;
    }
    assert_seeds_hold(seeds());
}

#[muster_lab::test(full, alone, minutes = 15)]
fn further_seeds_hold() {
    assert_seeds_hold((GATE_SEEDS + 1, SEEDS.1));
}

fn assert_seeds_hold((first, last): (u64, u64)) {
    let next = AtomicU64::new(first);
    let failed = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let seed = next.fetch_add(1, Ordering::Relaxed)
                    && seed <= last
                {
                    let output = run(seed, &[]);
                    if !output.status.success() {
                        let replay = format!(
                            "MUSTER_SEED={seed} cargo test -p muster-simulation -- --nocapture"
                        );
                        let failure = format!("{}replay it with `{replay}`\n", said(&output));
                        failed.lock().expect("no thread panics").push(failure);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().expect("no thread panics");
    assert!(
        failed.is_empty(),
        "{} of the seeds {first}..{last} fail\n{}",
        failed.len(),
        failed.join("\n")
    );
}

/// Compares the traces byte for byte. Each run has its own process.
#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in [3, 7, 11] {
        let trace = |output: Output| String::from_utf8(output.stdout).expect("text");
        let once = trace(run(seed, &["--print", "everything"]));
        let again = trace(run(seed, &["--print", "everything"]));
        let differ = once
            .lines()
            .zip(again.lines())
            .find(|(once, again)| once != again);
        assert!(
            once == again,
            "two runs of seed {seed} differ, first here: {differ:?}"
        );
    }
}

#[muster_lab::test(full, minutes = 15)]
fn the_invariants_of_volumes_find_planted_bugs() {
    for (bug, violation) in [
        ("unpinned", "starts empty without a reset"),
        ("keeps-former-data", "starts on an older generation"),
        ("skips-final-copy", "a copy that lacks writes"),
    ] {
        let found = (SEEDS.0..=SEEDS.1)
            .find(|seed| said(&run(*seed, &["--plant", bug])).contains(violation));
        println!("{bug}: seed {found:?}");
        assert!(found.is_some(), "no seed finds the bug {bug}");
    }
}

/// Returns whether one of the runs has promoted a copy.
fn assert_standby_seeds_hold(last: u64) -> bool {
    let mut has_promoted = false;
    for seed in 1..=last {
        let output = run(seed, &["--standby"]);
        let text = said(&output);
        assert!(
            output.status.success(),
            "{text}replay it with `cargo run -p muster-simulation -- --standby --print events --seed {seed}`"
        );
        has_promoted |= !text.contains("faults: 0");
    }
    has_promoted
}

#[test]
fn a_standby_is_promoted_only_after_the_fence_and_within_max_loss() {
    assert!(assert_standby_seeds_hold(GATE_STANDBY_SEEDS));
}

#[muster_lab::test(full, minutes = 15)]
fn further_seeds_with_a_standby_hold() {
    assert!(assert_standby_seeds_hold(STANDBY_SEEDS));
}

#[muster_lab::test(full, minutes = 15)]
fn the_invariants_of_promotions_find_planted_bugs() {
    for (bug, violation) in [
        ("never-freezes", "acknowledges a write to generation"),
        ("copy-seems-current", "more than max_loss"),
    ] {
        let flags = ["--standby", "--plant-in-standby", bug];
        let found = (1..=STANDBY_SEEDS).find(|seed| said(&run(*seed, &flags)).contains(violation));
        println!("{bug}: seed {found:?}");
        assert!(found.is_some(), "no seed finds the bug {bug}");
    }
}

#[test]
fn a_due_time_starts_one_run_across_elections_and_daylight_saving_time() {
    for (seed, first, end) in [(1, "82", "92"), (2, "292", "302")] {
        let output = run(seed, &["--schedule-days", first, end]);
        assert!(output.status.success(), "{}", said(&output));
    }
}

#[test]
fn starved_managers_settle_on_a_leader_and_fail_over_fast_afterwards() {
    for (seed, how) in [(1, "pauses"), (2, "pauses"), (1, "slow-responses")] {
        let output = run(seed, &["--starve", how]);
        assert!(output.status.success(), "{how}: {}", said(&output));
    }
}
