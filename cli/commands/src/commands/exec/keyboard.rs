//! Sends the standard input to the command.

use std::{io::Read, thread};

use muster_proto::v1::{self, exec_input::Message};
use tokio::sync::mpsc;

use super::message;

const PIECE_BYTES: usize = 16 << 10;

/// Reads in a thread of its own. Nobody waits for it, because a read from a terminal returns only with
/// the next key.
pub(super) fn follow(messages: mpsc::Sender<v1::ExecInput>) {
    thread::spawn(move || {
        let mut piece = vec![0; PIECE_BYTES];
        loop {
            let next = match std::io::stdin().lock().read(&mut piece) {
                Ok(0) => Message::InputEnded(true),
                Ok(length) => Message::Input(piece[..length].to_vec()),
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
                Err(error) => {
                    tracing::debug!("cannot read the standard input: {error}");
                    Message::InputEnded(true)
                }
            };
            let is_last = matches!(next, Message::InputEnded(_));
            if messages.blocking_send(message(next)).is_err() || is_last {
                return;
            }
        }
    });
}
