//! A client that sends one write after the other through one node and notes when each was
//! acknowledged. Each write does the same as `muster node update --label-add demo.turn=N self`, but
//! without starting a process.

use std::time::{Duration, Instant};

use muster_cli::{commands::node::change, connect::Daemon};
use muster_types::node::NodeChange;

const LABEL: &str = "demo.turn";
/// Delay between two writes. The writes have to measure the outage, not to use up the machine's
/// cores.
const INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub(super) struct Writer {
    daemon: Daemon,
    acknowledged: Vec<Instant>,
}

impl Writer {
    pub(super) async fn open(host: &str) -> anyhow::Result<Self> {
        let host = host.parse().map_err(anyhow::Error::msg)?;
        let daemon = Daemon::connect(&host)
            .await
            .map_err(|error| anyhow::anyhow!("{error}"))?;
        Ok(Self {
            daemon,
            acknowledged: Vec::new(),
        })
    }

    /// Writes as long as `more` returns true for the times of the acknowledgements so far. Stops at
    /// the first write that fails.
    pub(super) async fn write_while(
        &mut self,
        mut more: impl FnMut(&[Instant]) -> bool,
    ) -> anyhow::Result<()> {
        while more(&self.acknowledged) {
            let turn = self.acknowledged.len().to_string();
            let change = change::make(&self.daemon, "self", None, |node| {
                let mut labels = node.labels.clone();
                labels.insert(LABEL.to_owned(), turn.clone());
                Ok(NodeChange {
                    role: None,
                    availability: node.availability,
                    labels,
                    as_written: None,
                    system_memory: None,
                    public_ips: None,
                })
            });
            change
                .await
                .map_err(|error| anyhow::anyhow!("a write was not accepted: {error}"))?;
            self.acknowledged.push(Instant::now());
            tokio::time::sleep(INTERVAL).await;
        }
        Ok(())
    }

    pub(super) fn count(&self) -> usize {
        self.acknowledged.len()
    }

    /// Returns the longest time between two acknowledgements.
    pub(super) fn longest_gap(&self) -> Duration {
        let gaps = self
            .acknowledged
            .windows(2)
            .map(|pair| pair[1].duration_since(pair[0]));
        gaps.max().unwrap_or_default()
    }
}
