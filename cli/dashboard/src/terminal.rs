//! A shell in a container. The terminal is emulated here, and the browser gets the rows that have changed.

use std::{num::NonZero, time::Duration};

use maud::html;
use muster_cli::{connect::Daemon, error::Error};
use muster_proto::v1::{
    self,
    exec_input::{Begin, Message},
    exec_output::Message as Output,
};
use serde::Deserialize;
use serde_json::json;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

use crate::{ansi::TextStyle, outbox::Outbox, parts::sentence};

const FRAME_INTERVAL: Duration = Duration::from_millis(25);
const SCROLLBACK_ROWS: usize = 1_000;
/// Maximum number of keys and pastes that wait for the container.
const QUEUED_MAX: usize = 256;
const SHELL: [&str; 3] = [
    "sh",
    "-c",
    "command -v bash >/dev/null && exec bash; exec sh",
];

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TerminalInput {
    Keys(String),
    /// The final letter of a cursor key, whose prefix depends on the terminal's mode.
    Cursor(char),
    Paste(String),
    Resize(u16, u16),
    Scroll(isize),
}

/// Dropping it hangs up.
pub(crate) struct Terminal {
    input: mpsc::Sender<TerminalInput>,
    _task: AbortOnDropHandle<()>,
}

impl Terminal {
    pub(crate) fn start(daemon: Daemon, task: String, size: (u16, u16), outbox: Outbox) -> Self {
        let (input, typed) = mpsc::channel(QUEUED_MAX);
        let task = tokio::spawn(async move {
            let mut screen = RemoteScreen {
                parser: vt100::Parser::new(
                    NonZero::<u16>::MIN,
                    NonZero::<u16>::MIN,
                    SCROLLBACK_ROWS,
                ),
                sent: Vec::new(),
                outbox,
            };
            let begin = Begin {
                task_id: task,
                command: SHELL.map(str::to_owned).into(),
                env: vec!["TERM=xterm".to_owned()],
                terminal: Some(screen.resize(size)),
                input: true,
                ..Begin::default()
            };
            let end = screen.run(&daemon, begin, typed).await.map_or_else(
                |error| error.to_string(),
                |code| format!("the shell has exited with code {code}"),
            );
            screen.draw().await;
            drop(
                screen
                    .outbox
                    .send(json!({"type": "exit", "html": sentence(&end).0}))
                    .await,
            );
        });
        Self {
            input,
            _task: AbortOnDropHandle::new(task),
        }
    }

    /// Returns false if the input is lost. The shell must then get no later input.
    pub(crate) fn send(&self, input: TerminalInput) -> bool {
        self.input.try_send(input).is_ok() || self.input.is_closed()
    }
}

struct RemoteScreen {
    parser: vt100::Parser,
    /// The HTML of each row, as the browser has it.
    sent: Vec<String>,
    outbox: Outbox,
}

impl RemoteScreen {
    async fn run(
        &mut self,
        daemon: &Daemon,
        begin: Begin,
        mut typed: mpsc::Receiver<TerminalInput>,
    ) -> Result<i32, Error> {
        let (sender, messages) = mpsc::channel(QUEUED_MAX);
        let send = |message| {
            sender
                .try_send(v1::ExecInput {
                    message: Some(message),
                })
                .map_err(|_| {
                    Error::Failed("the shell does not read its input; start another".to_owned())
                })
        };
        send(Message::Begin(begin))?;
        let mut output = daemon
            .containers()
            .exec(ReceiverStream::new(messages))
            .await?
            .into_inner();
        let mut due = None;
        loop {
            tokio::select! {
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    self.draw().await;
                    due = None;
                    continue;
                }
                Some(input) = typed.recv() => self.translate(input).map_or(Ok(()), send)?,
                message = output.message() => match message?.and_then(|output| output.message) {
                    Some(Output::Stdout(bytes) | Output::Stderr(bytes)) => self.parser.process(&bytes),
                    Some(Output::Exited(code)) => return Ok(code),
                    None => return Err(Error::Failed("the node has closed the terminal; start another".to_owned())),
                },
            }
            due.get_or_insert_with(|| Instant::now() + FRAME_INTERVAL);
            tokio::task::yield_now().await;
        }
    }

    fn resize(&mut self, (rows, columns): (u16, u16)) -> v1::TerminalSize {
        let rows = rows.clamp(2, 200);
        let columns = columns.clamp(10, 400);
        if let Some((rows, columns)) = NonZero::new(rows).zip(NonZero::new(columns)) {
            self.parser.screen_mut().set_size(rows, columns);
        }
        v1::TerminalSize {
            rows: rows.into(),
            columns: columns.into(),
        }
    }

    fn translate(&mut self, input: TerminalInput) -> Option<Message> {
        let screen = self.parser.screen_mut();
        let text = match input {
            TerminalInput::Resize(rows, columns) => {
                return Some(Message::Resized(self.resize((rows, columns))));
            }
            TerminalInput::Scroll(rows) => {
                screen.set_scrollback(screen.scrollback().saturating_add_signed(rows));
                return None;
            }
            TerminalInput::Cursor(letter) => format!(
                "\x1b{}{letter}",
                if screen.application_cursor() {
                    'O'
                } else {
                    '['
                }
            ),
            TerminalInput::Paste(text) if screen.bracketed_paste() => {
                format!("\x1b[200~{}\x1b[201~", text.replace('\x1b', ""))
            }
            TerminalInput::Keys(text) | TerminalInput::Paste(text) => text,
        };
        screen.set_scrollback(0);
        Some(Message::Input(text.into_bytes()))
    }

    async fn draw(&mut self) {
        let screen = self.parser.screen();
        let rows: Vec<_> = (0..screen.size().0.get())
            .map(|number| row(screen, number))
            .collect();
        let changed: Vec<_> = rows
            .iter()
            .enumerate()
            .map(|(at, row)| Some(row).filter(|row| self.sent.get(at) != Some(row)))
            .collect();
        drop(
            self.outbox
                .send(json!({"type": "screen", "rows": changed}))
                .await,
        );
        self.sent = rows;
    }
}

fn row(screen: &vt100::Screen, row: u16) -> String {
    let cursor =
        (!screen.hide_cursor() && screen.scrollback() == 0).then(|| screen.cursor_position());
    let cells: Vec<_> = (0..screen.size().1.get())
        .filter_map(|column| {
            let cell = screen
                .cell(row, column)
                .filter(|cell| !cell.is_wide_continuation())?;
            let style = TextStyle {
                foreground: cell.fgcolor(),
                background: cell.bgcolor(),
                is_bold: cell.bold(),
                is_underlined: cell.underline(),
                is_inverse: cell.inverse() != (cursor == Some((row, column))),
            };
            Some((
                style,
                if cell.has_contents() {
                    cell.contents()
                } else {
                    " "
                },
            ))
        })
        .collect();
    let runs = cells.chunk_by(|one, next| one.0 == next.0);
    html! {
        @for run in runs { (run[0].0.span(run.iter().map(|(_, text)| *text).collect::<String>())) }
    }
    .0
    .trim_end()
    .to_owned()
}
