//! A watch that is opened before its turn, so several waits share one round trip.
//!
//! It is read meanwhile. Unread responses would fill the HTTP/2 window that a manager shares among all calls that it
//! forwards to the leader.

use futures_util::{Stream, StreamExt};
use tokio::{sync::oneshot, task::JoinHandle};
use tonic::Status;

/// Dropping it closes the stream.
#[derive(Debug)]
pub struct EarlyWatch<S, A> {
    stop: oneshot::Sender<()>,
    reader: JoinHandle<Option<(S, Option<A>)>>,
}

impl<S, A> EarlyWatch<S, A>
where
    S: Stream<Item = Result<A, Status>> + Send + Unpin + 'static,
    A: Send + 'static,
{
    pub fn new(mut stream: S) -> Self {
        let (stop, mut stopped) = oneshot::channel::<()>();
        let reader = tokio::spawn(async move {
            let mut latest = None;
            loop {
                let response = tokio::select! {
                    biased;
                    _ = &mut stopped => break,
                    response = stream.next() => response,
                };
                latest = Some(response?.ok()?);
            }
            Some((stream, latest))
        });
        Self { stop, reader }
    }

    /// Returns the rest of the stream, and the latest response that was read from it. Returns `None` if it has closed.
    pub async fn take_over(self) -> Option<(S, Option<A>)> {
        drop(self.stop);
        self.reader.await.ok().flatten()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    #[tokio::test]
    async fn a_watch_is_read_before_its_turn_and_keeps_the_latest_response() {
        let (sender, receiver) = mpsc::channel::<Result<u32, Status>>(1);
        let watch = EarlyWatch::new(ReceiverStream::new(receiver));
        for number in 1..=3 {
            sender.send(Ok(number)).await.unwrap();
        }
        drop(sender.reserve().await.unwrap());
        let (mut rest, latest) = watch.take_over().await.unwrap();
        assert_eq!(latest, Some(3));
        sender.send(Ok(4)).await.unwrap();
        assert_eq!(rest.next().await.unwrap().unwrap(), 4);
    }
}
