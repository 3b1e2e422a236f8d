//! The faults of the presets. Each adds its event to the history, and returns its undo.

use std::{ops::Range, sync::atomic::Ordering, thread, time::Duration};

use anyhow::Result;
use nix::sys::signal::Signal;
use rand::{Rng, SeedableRng, rngs::StdRng};

use super::cluster::SimulatedCluster;
use crate::{
    history::{DaemonPhase, Event, ManagerFault},
    lab::{MANAGERS, lock},
    run::faults::{self, Undo, Victim, undo},
};

type Fault = faults::Fault<SimulatedCluster>;
type Strike<'a> = faults::Strike<'a, SimulatedCluster>;

/// Time in milliseconds from the start of the process to a kill during recovery, which takes about
/// this long.
const STARTING_MS: Range<u64> = 0..300;
/// After a kill during recovery, one in this many restarts is killed again.
const STARTING_ONE_IN: u32 = 4;

pub(super) static KILL_DAEMON: Fault =
    fault("kill-daemon", true, |strike| kill_daemon(strike, false));
pub(super) static KILL_RESTART: Fault =
    fault("kill-restart", true, |strike| kill_daemon(strike, true));
pub(super) static KILL_MANAGER: Fault = fault("kill-manager", true, kill_manager);
pub(super) static PAUSE_MANAGER: Fault = fault("pause-manager", false, pause_manager);
pub(super) static CUT: Fault = fault("cut", false, cut);
pub(super) static DEAF: Fault = fault("deaf", false, |strike| one_way(strike, ManagerFault::Deaf));
pub(super) static MUTE: Fault = fault("mute", false, |strike| one_way(strike, ManagerFault::Mute));

const fn fault(
    name: &'static str,
    restarts: bool,
    inject: for<'a> fn(&'a Strike<'a>) -> Result<Option<Undo<'a>>>,
) -> Fault {
    Fault {
        name,
        victim: Victim::Any,
        restarts,
        inject,
    }
}

fn kill_daemon<'a>(strike: &'a Strike<'a>, mut kills_restart: bool) -> Result<Option<Undo<'a>>> {
    let kill = |moment| {
        strike.host.kill()?;
        let round = strike.run.round.load(Ordering::Relaxed);
        strike.run.recorder.event(&Event::Killed { round, moment })
    };
    kill(DaemonPhase::Serving)?;
    undo(move || {
        let mut rng = StdRng::seed_from_u64(strike.choice as u64);
        while kills_restart {
            strike.host.start()?;
            thread::sleep(Duration::from_millis(rng.random_range(STARTING_MS)));
            kill(DaemonPhase::Starting)?;
            kills_restart = rng.random_ratio(1, STARTING_ONE_IN);
        }
        strike.host.start()
    })
}

fn kill_manager<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    strike.host.kill()?;
    record(strike, ManagerFault::Kill)?;
    undo(|| strike.host.start())
}

fn pause_manager<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    lock(&strike.host.daemon).signal(Signal::SIGSTOP)?;
    record(strike, ManagerFault::Pause)?;
    undo(|| Ok(lock(&strike.host.daemon).signal(Signal::SIGCONT)?))
}

fn cut<'a>(strike: &'a Strike<'a>) -> Result<Option<Undo<'a>>> {
    let hosts = strike.run.hosts()?;
    let host = strike.host.index;
    hosts.cut(host);
    record(strike, ManagerFault::Cut)?;
    undo(move || {
        hosts.heal(host);
        Ok(())
    })
}

fn one_way<'a>(strike: &'a Strike<'a>, fault: ManagerFault) -> Result<Option<Undo<'a>>> {
    let hosts = strike.run.hosts()?;
    let host = strike.host.index;
    for other in (0..MANAGERS).filter(|other| *other != host) {
        if fault == ManagerFault::Deaf {
            hosts.deafen(host, other);
        } else {
            hosts.deafen(other, host);
        }
    }
    record(strike, fault)?;
    undo(|| {
        (0..MANAGERS).for_each(|host| hosts.undeafen(host));
        Ok(())
    })
}

fn record(strike: &Strike<'_>, fault: ManagerFault) -> Result<()> {
    strike.run.recorder.event(&Event::Struck {
        round: strike.run.round.load(Ordering::Relaxed),
        manager: strike.host.index + 1,
        fault,
    })
}
