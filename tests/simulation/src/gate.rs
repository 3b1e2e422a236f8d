//! The process of a manager, which is running, paused or dead. The manager's tasks pass this gate
//! before each step.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker},
};

use muster_raft::platform::TaskGate;
use muster_types::lock::MutexExt;

#[derive(Debug, Default)]
pub struct Process {
    inner: Mutex<Inner>,
    pauses: AtomicU64,
    dies_after_vote: AtomicBool,
}

#[derive(Debug, Default)]
enum Inner {
    #[default]
    Running,
    /// Holds the tasks that wanted to continue during the pause.
    Paused(Vec<Waker>),
    /// Final. The tasks' data is never dropped, as in a process that is killed.
    Dead,
}

impl Process {
    pub fn pause(&self) {
        let mut inner = self.inner.locked();
        if let Inner::Running = *inner {
            self.pauses.fetch_add(1, Ordering::Relaxed);
            *inner = Inner::Paused(Vec::new());
        }
    }

    /// Returns the number of pauses so far.
    pub fn pauses(&self) -> u64 {
        self.pauses.load(Ordering::Relaxed)
    }

    pub fn resume(&self) {
        let mut inner = self.inner.locked();
        if let Inner::Paused(waiting) = &mut *inner {
            let waiting = std::mem::take(waiting);
            *inner = Inner::Running;
            drop(inner);
            waiting.into_iter().for_each(Waker::wake);
        }
    }

    pub fn kill(&self) {
        *self.inner.locked() = Inner::Dead;
    }

    /// Makes the process die once it has given its next vote, before it does anything else.
    pub fn die_after_vote(&self) {
        self.dies_after_vote.store(true, Ordering::Relaxed);
    }

    pub fn live_on_after_vote(&self) {
        self.dies_after_vote.store(false, Ordering::Relaxed);
    }

    /// Records that the process has given a vote. Returns whether the process died after it.
    pub fn voted(&self) -> bool {
        let dies = self.dies_after_vote.swap(false, Ordering::Relaxed);
        if dies {
            self.kill();
        }
        dies
    }

    pub fn is_paused(&self) -> bool {
        matches!(*self.inner.locked(), Inner::Paused(_))
    }

    pub fn is_dead(&self) -> bool {
        matches!(*self.inner.locked(), Inner::Dead)
    }
}

impl TaskGate for Process {
    fn poll_open(&self, task: &mut Context<'_>) -> Poll<()> {
        match &mut *self.inner.locked() {
            Inner::Running => Poll::Ready(()),
            Inner::Paused(waiting) => {
                waiting.push(task.waker().clone());
                Poll::Pending
            }
            Inner::Dead => Poll::Pending,
        }
    }
}
