//! The WebSocket of one browser tab. A hidden tab keeps only its terminal.

use std::{future::pending, time::Duration};

use futures_util::{SinkExt, StreamExt};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use serde_json::json;
use tokio::{
    sync::mpsc,
    time::{Instant, interval_at, timeout},
};
use tokio_tungstenite::{WebSocketStream, tungstenite::Message};

use crate::{
    feed::Feeds,
    live_view::LiveView,
    location::Location,
    sessions::Session,
    terminal::{Terminal, TerminalInput},
};

/// Both ends give a connection up that is silent for several of these.
const PING_INTERVAL: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum BrowserMessage {
    View {
        url: String,
    },
    Pause,
    Start {
        task: String,
        rows: u16,
        columns: u16,
    },
    Terminal {
        input: TerminalInput,
    },
    Stop,
}

pub(crate) async fn serve(
    mut socket: WebSocketStream<TokioIo<Upgraded>>,
    session: Session,
    feeds: &Feeds,
) {
    let (outbox, mut queued) = mpsc::channel(2);
    let mut view = None::<LiveView>;
    let mut terminal = None::<Terminal>;
    let mut pings = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
    let mut received_at = Instant::now();
    loop {
        let rendered = async {
            match &mut view {
                Some(view) => view.next().await,
                None => pending().await,
            }
        };
        let message = tokio::select! {
            () = session.closed.cancelled() => break,
            page = rendered => match page {
                Some(page) => page,
                None => break,
            },
            Some(message) = queued.recv() => message,
            _ = pings.tick() => {
                let pinged = timeout(SILENCE_MAX, socket.send(Message::Ping([].as_slice().into()))).await;
                if pinged.is_err() || received_at.elapsed() > SILENCE_MAX {
                    break;
                }
                json!({"type": "ping"})
            }
            received = socket.next() => {
                let Some(Ok(received)) = received else { break };
                received_at = Instant::now();
                match serde_json::from_slice(&received.into_data()) {
                    Ok(BrowserMessage::View { url }) => {
                        let open = || LiveView::new(session.clone(), feeds.of(&session), outbox.clone());
                        view.get_or_insert_with(open).go_to(Location::parse(&url));
                    }
                    Ok(BrowserMessage::Pause) => view = None,
                    Ok(BrowserMessage::Start { task, rows, columns }) => {
                        terminal = Some(Terminal::start(session.daemon.clone(), task, (rows, columns), outbox.clone()));
                    }
                    Ok(BrowserMessage::Terminal { input }) => {
                        if terminal.take_if(|terminal| !terminal.send(input)).is_some() {
                            let exit = json!({
                                "type": "exit",
                                "html": "The shell does not read its input; start another"
                            });
                            drop(timeout(SILENCE_MAX, socket.send(Message::text(exit.to_string()))).await);
                        }
                    }
                    Ok(BrowserMessage::Stop) => terminal = None,
                    // A pong, or the script of another version.
                    Err(_) => {}
                }
                continue;
            }
        };
        // `Display` would make two calls through a formatter for each quote of a page.
        let text = serde_json::to_string(&message).expect("a value has only strings as keys");
        if !matches!(
            timeout(SILENCE_MAX, socket.send(Message::text(text))).await,
            Ok(Ok(()))
        ) {
            break;
        }
    }
    drop((view, terminal));
    drop(
        timeout(PING_INTERVAL, async {
            socket.close(None).await.ok().and(socket.next().await)
        })
        .await,
    );
}
