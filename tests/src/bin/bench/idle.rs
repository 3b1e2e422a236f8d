//! Cost of an idle daemon: resident memory and share of a core, as counted by the kernel.

use std::{fs, thread, time::Duration};

use anyhow::Context;
use muster_tests::{
    daemon::{Daemon, Engine},
    engine::Images,
};

use crate::spread;

const WINDOW: Duration = Duration::from_secs(1);
/// Time for the startup work to finish before the measurement.
const SETTLE: Duration = Duration::from_secs(3);
/// Unit of the times in /proc/PID/stat. USER_HZ is 100 on every Linux port that Muster is built
/// for.
pub(crate) const JIFFIES_PER_SECOND: f64 = 100.0;

pub(crate) fn run(binary: &str, windows: u32) -> anyhow::Result<()> {
    let daemon = Daemon::cluster(binary, Engine::Docker);
    println!("idle, manager and agent, no service");
    measure(&daemon, windows)?;
    let images = Images::make(&["1.0.0"]);
    daemon.ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "idle",
        "--replicas",
        "3",
        &images.name("1.0.0"),
    ]);
    println!("idle, with 3 running replicas");
    measure(&daemon, windows)
}

fn measure(daemon: &Daemon, windows: u32) -> anyhow::Result<()> {
    thread::sleep(SETTLE);
    let mut cpu = Vec::new();
    let mut memory = Vec::new();
    for _ in 0..windows {
        let before = jiffies(daemon)?;
        thread::sleep(WINDOW);
        let used = (jiffies(daemon)? - before) / JIFFIES_PER_SECOND;
        cpu.push(used / WINDOW.as_secs_f64() * 100.0);
        memory.push(resident_mib(daemon)?);
    }
    let mean = cpu.iter().sum::<f64>() / f64::from(windows.max(1));
    println!("  resident    {}", spread(&memory, "MiB"));
    println!(
        "  CPU         {}  (mean {mean:.2} % of a core)",
        spread(&cpu, "%")
    );
    Ok(())
}

/// Returns the user and system time so far.
pub(crate) fn jiffies(daemon: &Daemon) -> anyhow::Result<f64> {
    let stat = fs::read_to_string(format!(
        "/proc/{}/stat",
        daemon.pid().context("the daemon has exited")?
    ))?;
    // The second field can contain spaces and ends at the last parenthesis. utime and stime are
    // fields 14 and 15.
    let after = stat
        .rsplit_once(')')
        .context("an unknown shape of /proc/PID/stat")?
        .1;
    let fields: Vec<&str> = after.split_whitespace().collect();
    Ok(fields[11].parse::<f64>()? + fields[12].parse::<f64>()?)
}

pub(crate) fn resident_mib(daemon: &Daemon) -> anyhow::Result<f64> {
    let status = fs::read_to_string(format!(
        "/proc/{}/status",
        daemon.pid().context("the daemon has exited")?
    ))?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .context("no VmRSS in /proc/PID/status")?;
    Ok(line.trim().trim_end_matches(" kB").trim().parse::<f64>()? / 1024.0)
}
