//! Reads a stream that follows a change, and reopens it when it breaks.
//!
//! An accepted change continues even if the daemon or the leader that accepted it goes away. The
//! wait therefore continues through daemon restarts and leader elections.

use std::time::Duration;

use muster_proto::metadata::ELECTING_METADATA;
use tokio::time::{Instant, sleep};
use tonic::{Code, Streaming};

use super::early_watch::EarlyWatch;
use crate::{error::Error, out::Out};

/// Delay between two attempts to connect.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum time without a response. A daemon restart takes much less.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Maximum time without a response while the managers are up and have no leader. Starved hosts can need many elections.
const ELECTIONS_MAX: Duration = Duration::from_mins(10);
/// Time for which one report of an election counts. A manager holds a request for up to 80 s before it sends the next.
const ELECTING_MAX: Duration = Duration::from_mins(2);

/// Time after which the user is notified of a lost connection. A leader that hands over is back sooner.
const REPORT_AFTER: Duration = Duration::from_secs(2);

/// The next event of a stream.
#[derive(Debug)]
pub enum StreamEvent<A> {
    Response(A),
    /// The object does not exist any more.
    Gone,
}

/// Whether an earlier stream about the same change broke.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    First,
    Resumed,
}

#[derive(Debug)]
pub struct ResumingStream<A, O> {
    open: O,
    stream: Option<Streaming<A>>,
    /// A response that was read from `stream`, and is returned next.
    unreturned: Option<A>,
    attempt: Attempt,
    lost_at: Option<Instant>,
    /// Time of the last rejection by managers that are electing a leader.
    electing_at: Option<Instant>,
    /// The user knows that the connection is lost.
    is_reported: bool,
}

impl<A, O> ResumingStream<A, O>
where
    O: AsyncFnMut(Attempt) -> Result<Streaming<A>, Error>,
{
    pub fn new(open: O) -> Self {
        Self {
            open,
            stream: None,
            unreturned: None,
            attempt: Attempt::First,
            lost_at: None,
            electing_at: None,
            is_reported: false,
        }
    }

    /// Takes this watch as the first attempt, unless it has closed.
    pub async fn begin_with(&mut self, watch: EarlyWatch<Streaming<A>, A>)
    where
        A: Send + 'static,
    {
        if let Some((stream, latest)) = watch.take_over().await {
            self.stream = Some(stream);
            self.unreturned = latest;
        }
    }

    /// Returns the next response. Fails if the connection stays lost, or with the reason of a
    /// rejection.
    pub async fn next(&mut self, out: &mut Out) -> Result<StreamEvent<A>, Error> {
        loop {
            let Some(stream) = &mut self.stream else {
                match (self.open)(self.attempt).await {
                    Ok(stream) => self.stream = Some(stream),
                    Err(error) if error.code() == Some(Code::NotFound) => {
                        return Ok(StreamEvent::Gone);
                    }
                    Err(error) => {
                        self.lost(error, out)?;
                        sleep(RETRY_DELAY).await;
                    }
                }
                continue;
            };
            let message = match self.unreturned.take() {
                Some(response) => Ok(Some(response)),
                None => stream.message().await,
            };
            match message {
                Ok(Some(response)) => {
                    self.attempt = Attempt::Resumed;
                    self.lost_at = None;
                    self.is_reported = false;
                    return Ok(StreamEvent::Response(response));
                }
                // The stream closes when its object is gone, and also when the manager that provides
                // it stops. A new request reveals which of the two happened.
                Ok(None) => {
                    self.stream = None;
                    if self.lost_at.is_some() {
                        sleep(RETRY_DELAY).await;
                    }
                    self.lost_at.get_or_insert_with(Instant::now);
                }
                Err(status) => {
                    self.stream = None;
                    self.lost(status.into(), out)?;
                }
            }
        }
    }

    fn lost(&mut self, error: Error, out: &mut Out) -> Result<(), Error> {
        // A refused connection means that the daemon is restarting.
        if !error.is_passing() && !matches!(error, Error::Failed(_)) {
            return Err(error);
        }
        let silence = self.lost_at.get_or_insert_with(Instant::now).elapsed();
        if matches!(&error, Error::Rejected(status) if status.metadata().contains_key(ELECTING_METADATA))
        {
            self.electing_at = Some(Instant::now());
        }
        let is_electing = (self.electing_at).is_some_and(|at| at.elapsed() < ELECTING_MAX);
        if silence
            >= if is_electing {
                ELECTIONS_MAX
            } else {
                SILENCE_MAX
            }
        {
            return Err(error);
        }
        if silence >= REPORT_AFTER && !std::mem::replace(&mut self.is_reported, true) {
            out.note("lost the connection to the daemon or the leader; trying again");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    /// Returns how long a wait lasts. `is_electing` says which attempts find a majority of the managers.
    async fn time_to_give_up(is_electing: fn(u32) -> bool) -> Duration {
        let began = Instant::now();
        let mut attempts = 0..;
        let mut stream = ResumingStream::<(), _>::new(async |_| {
            let mut rejection = Status::unavailable("no leader");
            if attempts.next().is_some_and(is_electing) {
                let mark = "1".parse().unwrap();
                rejection.metadata_mut().insert(ELECTING_METADATA, mark);
            }
            Err(rejection.into())
        });
        assert!(stream.next(&mut Out::captured().0).await.is_err());
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_outlasts_elections_but_not_the_loss_of_the_quorum() {
        assert_eq!(time_to_give_up(|_| false).await, SILENCE_MAX);
        assert_eq!(time_to_give_up(|attempt| attempt == 0).await, ELECTING_MAX);
        assert_eq!(
            time_to_give_up(|attempt| attempt % 9 == 0).await,
            ELECTIONS_MAX
        );
    }
}
