//! Joins two streams of events. Past events come in the order of their times, and later ones as they happen.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use tokio::time::timeout;

use super::period::Lines;

/// A source that is silent for this long has no more past events.
const QUIET: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Events that happened before this time come first.
    Past(Duration),
    Live,
    Closed,
}

struct Source {
    lines: Lines,
    phase: Phase,
    /// The next past event, with its time.
    head: Option<(u64, Bytes)>,
}

#[derive(Deserialize)]
struct Time {
    #[serde(rename = "timeNano")]
    nanos: u64,
}

/// If the streams begin with past events, `past` is the time of the request.
pub(super) fn joined(one: Lines, other: Lines, past: Option<Duration>) -> Lines {
    let phase = match past {
        Some(requested_at) => Phase::Past(requested_at),
        None => Phase::Live,
    };
    let sources = [one, other].map(|lines| Source {
        lines,
        phase,
        head: None,
    });
    let joined = stream::unfold(sources, |mut sources| async move {
        next(&mut sources).await.map(|line| (line, sources))
    });
    joined.boxed()
}

async fn next(sources: &mut [Source; 2]) -> Option<Bytes> {
    for source in sources.iter_mut() {
        source.look_ahead().await;
    }
    let waiting = sources.iter_mut().filter(|source| source.head.is_some());
    let first = waiting.min_by_key(|source| source.head.as_ref().map(|(at, _)| *at));
    if let Some((_, line)) = first.and_then(|source| source.head.take()) {
        return Some(line);
    }
    let [one, other] = sources;
    loop {
        let (line, phase) = tokio::select! {
            line = one.lines.next(), if one.phase != Phase::Closed => (line, &mut one.phase),
            line = other.lines.next(), if other.phase != Phase::Closed => (line, &mut other.phase),
            else => return None,
        };
        match line {
            Some(line) => return Some(line),
            None => *phase = Phase::Closed,
        }
    }
}

impl Source {
    async fn look_ahead(&mut self) {
        let Phase::Past(requested_at) = self.phase else {
            return;
        };
        if self.head.is_some() {
            return;
        }
        match timeout(QUIET, self.lines.next()).await {
            Ok(Some(line)) => {
                // A line in an unknown form is not held back.
                let time = serde_json::from_slice::<Time>(&line).map_or(0, |time| time.nanos);
                if u128::from(time) > requested_at.as_nanos() {
                    self.phase = Phase::Live;
                }
                self.head = Some((time, line));
            }
            Ok(None) => self.phase = Phase::Closed,
            Err(_elapsed) => self.phase = Phase::Live,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(time: u64) -> Bytes {
        format!("{{\"timeNano\":{time}}}\n").into()
    }

    #[tokio::test]
    async fn past_events_are_sorted_and_later_ones_do_not_wait() {
        let past =
            |times: &[u64]| stream::iter(times.iter().copied().map(line).collect::<Vec<_>>());
        let (send, later) = tokio::sync::mpsc::channel(1);
        let later = tokio_stream::wrappers::ReceiverStream::new(later);
        let one = past(&[1, 4, 6]).chain(later).boxed();
        let other = past(&[2, 3, 9]).boxed();
        let mut joined = joined(one, other, Some(Duration::from_nanos(8)));
        for time in [1, 2, 3, 4, 6, 9] {
            assert_eq!(joined.next().await, Some(line(time)));
        }
        send.send(line(7)).await.expect("somebody listens");
        assert_eq!(joined.next().await, Some(line(7)));
        drop(send);
        assert_eq!(joined.next().await, None);
    }
}
