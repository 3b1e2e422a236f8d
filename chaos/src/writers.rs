//! Clients that write at the same time until they are stopped. Each then waits for its last
//! response.

use std::{ops::Range, sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use rand::{Rng, rngs::StdRng};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use crate::{cli::MusterCli, history::Recorder, workload::Client};

/// Number of responses before a fault. Counting them lets a slow machine write as much in a round
/// as a fast one. The lower bound strikes the first writes after the previous fault.
const RESPONSES: Range<u32> = 0..60;
/// Additional delay before a fault, in milliseconds. A write takes about this long, so the fault
/// strikes somewhere between its steps.
const WRITING_MS: Range<u64> = 0..30;
/// Maximum time to wait for these responses. Longer than the timeout of one command.
const RESPONSES_TIMEOUT: Duration = Duration::from_secs(300);
/// Delay between two writes of a client, so a client whose manager is away does not use up the
/// machine's cores.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(crate) struct Writers {
    stop: watch::Sender<bool>,
    response_count: watch::Receiver<u32>,
    writing: JoinSet<anyhow::Result<Client>>,
}

/// Everything that a client needs to write.
struct WriterContext {
    endpoints: Arc<[MusterCli]>,
    history: Arc<Recorder>,
    responses: watch::Sender<u32>,
}

impl Writers {
    pub(crate) fn start(
        clients: Vec<Client>,
        endpoints: &Arc<[MusterCli]>,
        history: &Arc<Recorder>,
    ) -> Self {
        let (stop, stopped) = watch::channel(false);
        // The channel closes when every client has given up, which stops the wait for responses.
        let (responses, response_count) = watch::channel(0);
        let mut writing = JoinSet::new();
        for client in clients {
            let pen = WriterContext {
                endpoints: Arc::clone(endpoints),
                history: Arc::clone(history),
                responses: responses.clone(),
            };
            writing.spawn(pen.write_until(client, stopped.clone()));
        }
        Self {
            stop,
            response_count,
            writing,
        }
    }

    /// Waits for the moment to strike.
    pub(crate) async fn moment(&mut self, rng: &mut StdRng) -> anyhow::Result<()> {
        let enough = *self.response_count.borrow() + rng.random_range(RESPONSES);
        // Keeps only the outcome. The value that `wait_for` returns is a lock that the clients
        // need.
        let in_time = timeout(
            RESPONSES_TIMEOUT,
            self.response_count.wait_for(|count| *count >= enough),
        )
        .await
        .is_ok();
        ensure!(
            in_time,
            "{enough} writes got no response within {RESPONSES_TIMEOUT:?}"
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
        // The clients finish in any order, which must not decide which client draws what.
        clients.sort_by_key(Client::number);
        Ok(clients)
    }
}

impl WriterContext {
    async fn write_until(
        self,
        mut client: Client,
        stopped: watch::Receiver<bool>,
    ) -> anyhow::Result<Client> {
        while !*stopped.borrow() {
            client.write(&self.endpoints, &self.history).await?;
            self.responses.send_modify(|count| *count += 1);
            sleep(WRITE_INTERVAL).await;
        }
        Ok(client)
    }
}
