//! Clients that write at the same time until they are told to stop. Each then waits for its last
//! answer.

use std::{ops::Range, sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use rand::{Rng, rngs::StdRng};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{cli::Muster, history::Recorder, workload::Client};

/// Number of answers before a fault. Counting answers lets a slow machine write as much in a round
/// as a fast one. The lower end strikes the first writes after the previous fault.
const ANSWERS: Range<u32> = 0..60;
/// Additional delay before a fault, in milliseconds. A write takes about this long, so the fault
/// strikes somewhere between its steps.
const WRITING_MS: Range<u64> = 0..30;
/// Maximum time to wait for these answers. Longer than the timeout of one command.
const ANSWERED_WITHIN: Duration = Duration::from_secs(300);
/// Pause between two writes of a client, so that a client whose manager is away does not use up the
/// machine's cores.
const PAUSE: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(crate) struct Writers {
    stop: watch::Sender<bool>,
    answered: watch::Receiver<u32>,
    writing: JoinSet<anyhow::Result<Client>>,
}

/// Everything that a client needs to write.
struct Pen {
    endpoints: Arc<[Muster]>,
    history: Arc<Recorder>,
    answers: watch::Sender<u32>,
}

impl Writers {
    pub(crate) fn start(
        clients: Vec<Client>,
        endpoints: &Arc<[Muster]>,
        history: &Arc<Recorder>,
    ) -> Self {
        let (stop, stopped) = watch::channel(false);
        // The channel closes when every client has given up, which ends the wait for answers.
        let (answers, answered) = watch::channel(0);
        let mut writing = JoinSet::new();
        for client in clients {
            let pen = Pen {
                endpoints: Arc::clone(endpoints),
                history: Arc::clone(history),
                answers: answers.clone(),
            };
            writing.spawn(pen.write_until(client, stopped.clone()));
        }
        Self {
            stop,
            answered,
            writing,
        }
    }

    /// Waits for the moment to strike.
    pub(crate) async fn moment(&mut self, rng: &mut StdRng) -> anyhow::Result<()> {
        let enough = *self.answered.borrow() + rng.random_range(ANSWERS);
        // Keeps only the outcome. The value that `wait_for` returns is a lock that the clients
        // need.
        let in_time = timeout(
            ANSWERED_WITHIN,
            self.answered.wait_for(|count| *count >= enough),
        )
        .await
        .is_ok();
        ensure!(
            in_time,
            "{enough} writes were not answered within {ANSWERED_WITHIN:?}"
        );
        sleep(Duration::from_millis(rng.random_range(WRITING_MS))).await;
        Ok(())
    }

    pub(crate) async fn finish(mut self) -> anyhow::Result<Vec<Client>> {
        self.stop.send_replace(true);
        let mut clients = Vec::new();
        while let Some(client) = self.writing.join_next().await {
            clients.push(client.context("a client panicked")??);
        }
        // The clients end in any order, which must not decide which client draws what.
        clients.sort_by_key(Client::number);
        Ok(clients)
    }
}

impl Pen {
    async fn write_until(
        self,
        mut client: Client,
        stopped: watch::Receiver<bool>,
    ) -> anyhow::Result<Client> {
        while !*stopped.borrow() {
            client.write(&self.endpoints, &self.history).await?;
            self.answers.send_modify(|count| *count += 1);
            sleep(PAUSE).await;
        }
        Ok(client)
    }
}
