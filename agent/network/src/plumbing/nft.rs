//! Runs `nft`. Each text that it gets is one transaction.

use std::{io, process::Stdio};

use tokio::{
    io::AsyncWriteExt,
    process::{Child, Command},
};

/// Maximum length of the message of `nft` in an error. Its first lines name the cause.
const MESSAGE_MAX: usize = 300;

/// Applies the script atomically.
pub(super) async fn run(text: &str) -> io::Result<()> {
    feed(&["-f", "-"], text).await
}

/// Checks whether the kernel would accept the script.
pub(super) async fn check(text: &str) -> io::Result<()> {
    feed(&["-c", "-f", "-"], text).await
}

/// Returns the listing of something, or `None` if it does not exist.
pub(super) async fn list(what: &[&str]) -> io::Result<Option<String>> {
    listing(&[&["list"], what].concat()).await
}

/// The same without the elements of sets, of which block lists have many.
pub(super) async fn list_terse(what: &[&str]) -> io::Result<Option<String>> {
    listing(&[&["--terse", "list"], what].concat()).await
}

/// The same without the remaining times of elements, which differ in each listing.
pub(super) async fn list_stateless(what: &[&str]) -> io::Result<Option<String>> {
    listing(&[&["--stateless", "list"], what].concat()).await
}

async fn listing(arguments: &[&str]) -> io::Result<Option<String>> {
    let output = start(arguments)?.wait_with_output().await?;
    if output.status.success() {
        return Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned()));
    }
    let message = message(&output.stderr);
    if message.contains("No such file or directory") {
        Ok(None)
    } else {
        Err(io::Error::other(message))
    }
}

async fn feed(arguments: &[&str], text: &str) -> io::Result<()> {
    let mut child = start(arguments)?;
    if let Some(mut input) = child.stdin.take() {
        // If `nft` exits early, its message says more than the error of the pipe.
        let _ = input.write_all(text.as_bytes()).await;
    }
    let output = child.wait_with_output().await?;
    if output.status.success() {
        Ok(())
    } else {
        Err(io::Error::other(message(&output.stderr)))
    }
}

fn start(arguments: &[&str]) -> io::Result<Child> {
    Command::new("nft")
        .args(arguments)
        .env("LC_ALL", "C")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => io::Error::new(
                error.kind(),
                "this host has no executable \"nft\"; install the package nftables, as with \
                 `apt install nftables` or `dnf install nftables`",
            ),
            kind => io::Error::new(kind, format!("cannot start \"nft\": {error}")),
        })
}

fn message(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let short: String = text.trim().chars().take(MESSAGE_MAX).collect();
    format!("nft: {short}")
}
