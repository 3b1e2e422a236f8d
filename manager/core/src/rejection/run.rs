//! Why a command about a schedule or a run changed nothing.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RunError {
    #[error("service {0} has no schedule; `muster job ls` lists those that have one")]
    NoSchedule(String),
    #[error(
        "job {0} is still running; wait for it, or let runs replace each other with \
         `muster service update --schedule-overlap replace {0}`, or x-muster.schedule.overlap in the Compose \
         file"
    )]
    Running(String),
    #[error("job {0} has no run in progress; `muster job runs {0}` lists its runs")]
    NotRunning(String),
    #[error(
        "service {0} is held, because it still runs in Docker Swarm or did at its import; take it \
         over with `muster import switch STACK`, or run `muster service rm {0}` if Swarm no longer has it"
    )]
    Held(String),
    #[error("the run has changed meanwhile; try again")]
    Stale,
}
