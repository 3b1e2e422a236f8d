//! Tests of reading logs, with a fake engine that serves pieces as Docker Engine does.

use bollard::API_DEFAULT_VERSION;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
};

use super::*;

/// The stream of a frame, the second of its timestamp, and its text.
type Written = (u8, u32, String);

const PIECE_BYTES: usize = 16 << 10;

fn out(second: u32, text: &str) -> Written {
    (1, second, text.to_owned())
}

/// Returns the pieces in which the engine stores a line.
fn long(second: u32, bytes: usize) -> Vec<Written> {
    let text = format!("{}\n", "x".repeat(bytes));
    text.as_bytes()
        .chunks(PIECE_BYTES)
        .map(|piece| out(second, std::str::from_utf8(piece).expect("text")))
        .collect()
}

fn frame((stream, second, text): &Written) -> Vec<u8> {
    // The engine's own errors have no timestamp.
    let text = if *stream == 3 {
        text.clone()
    } else {
        format!("{} {text}", stamp(*second))
    };
    let length = u32::try_from(text.len()).expect("short").to_be_bytes();
    [&[*stream, 0, 0, 0], length.as_slice(), text.as_bytes()].concat()
}

fn stamp(second: u32) -> String {
    format!("2026-11-22T00:00:{second:02}.000000000Z")
}

/// Serves one request for the log: its last `tail` pieces, and also `later` if the log is followed.
async fn serve(mut stream: UnixStream, log: &[Written], later: &[Written]) {
    let mut request = vec![0; 4096];
    let read = stream.read(&mut request).await.expect("a request");
    let request = String::from_utf8_lossy(&request[..read]).into_owned();
    let value = |name: &str| {
        let (_, rest) = request
            .split_once(&format!("{name}="))
            .expect("every option is sent");
        rest.split(['&', ' ']).next().unwrap_or_default().to_owned()
    };
    let skipped = value("tail")
        .parse::<usize>()
        .map_or(0, |tail| log.len().saturating_sub(tail));
    let later = if value("follow") == "true" {
        later
    } else {
        &[]
    };
    let head = b"HTTP/1.1 200 OK\r\ncontent-type: application/vnd.docker.raw-stream\r\nconnection: close\r\n\r\n";
    stream.write_all(head).await.expect("it is read");
    for written in log[skipped..].iter().chain(later) {
        // The reader disconnects when it has read enough.
        if stream.write_all(&frame(written)).await.is_err() {
            return;
        }
    }
}

/// Reads such a log and returns its items in short form: the content of each line, or the length of a
/// long line.
async fn read(log: &[Written], later: &[Written], options: LogOptions) -> Vec<String> {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let socket = dir.path().join("engine.sock");
    let listener = UnixListener::bind(&socket).expect("a socket");
    let client = Client::connect_with_unix(&socket.to_string_lossy(), 60, API_DEFAULT_VERSION)
        .expect("a client");
    let engine = async {
        while let Ok((stream, _)) = listener.accept().await {
            serve(stream, log, later).await;
        }
    };
    let items = logs(client, ContainerId("web".to_owned()), options).map(|item| match item {
        Ok(LogItem::Line(line)) if line.text.len() > 100 => format!("{} bytes", line.text.len()),
        Ok(LogItem::Line(line)) => String::from_utf8(line.text).expect("text"),
        Ok(LogItem::CaughtUp) => "(caught up)".to_owned(),
        Err(error) => format!("({error})"),
    });
    tokio::select! {
        () = engine => unreachable!("the listener stays"),
        items = items.collect() => items,
    }
}

fn tail(lines: u32) -> LogOptions {
    LogOptions {
        tail: Some(lines),
        ..LogOptions::default()
    }
}

#[tokio::test]
async fn tail_counts_lines_and_not_their_pieces() {
    let log = [
        vec![out(1, "one\n")],
        long(2, 40_000),
        vec![out(3, "three\n")],
        long(4, 200_000),
    ]
    .concat();
    for (lines, expected) in [
        (0, &[][..]),
        (1, &["200000 bytes"]),
        (2, &["three", "200000 bytes"]),
        (3, &["40000 bytes", "three", "200000 bytes"]),
        (4, &["one", "40000 bytes", "three", "200000 bytes"]),
        (9, &["one", "40000 bytes", "three", "200000 bytes"]),
    ] {
        assert_eq!(read(&log, &[], tail(lines)).await, expected, "{lines}");
    }
    assert_eq!(
        read(&log, &[], LogOptions::default()).await,
        ["one", "40000 bytes", "three", "200000 bytes"]
    );
    assert_eq!(read(&[], &[], tail(5)).await, [""; 0]);
}

#[tokio::test]
async fn a_followed_log_says_where_its_past_ends() {
    let log = [vec![out(1, "one\n"), out(2, "two\n")], long(3, 40_000)].concat();
    let later = [out(9, "later\n")];
    let follow = LogOptions {
        follow: true,
        ..LogOptions::default()
    };
    let all = read(&log, &later, follow.clone()).await;
    assert_eq!(all, ["one", "two", "40000 bytes", "(caught up)", "later"]);
    let all = read(&log[..2], &later, follow.clone()).await;
    assert_eq!(all, ["one", "two", "(caught up)", "later"]);
    assert_eq!(
        read(
            &log[..2],
            &later,
            LogOptions {
                follow: true,
                ..tail(1)
            }
        )
        .await,
        ["two", "(caught up)", "later"]
    );
    assert_eq!(
        read(
            &log[..2],
            &later,
            LogOptions {
                follow: true,
                ..tail(0)
            }
        )
        .await,
        ["(caught up)", "later"]
    );
    assert_eq!(
        read(&[], &later, follow.clone()).await,
        ["(caught up)", "later"]
    );
    let since = Some(1_795_305_605_000);
    assert_eq!(
        read(&log[..2], &later, LogOptions { since, ..follow }).await,
        ["(caught up)", "later"]
    );
}

#[tokio::test]
async fn a_log_that_the_engine_cannot_read_is_no_output() {
    let error = (
        3,
        0,
        "Error grabbing logs: invalid character '\0' looking for a value\n".to_owned(),
    );
    let log = [out(1, "one\n"), error];
    let expected = [
        "one",
        "(Docker Engine says: invalid character ' ' looking for a value)",
    ];
    assert_eq!(read(&log, &[], LogOptions::default()).await, expected);
    assert_eq!(read(&log, &[], tail(2)).await, expected);
}
