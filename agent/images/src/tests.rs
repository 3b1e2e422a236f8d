//! Tests of the whole store, with images and a registry that the tests make. They need root, as the
//! store does.

mod archive;
mod host;
mod image;
mod pull;
mod registry;
mod store;
mod unpack;
mod unusual;

use std::{ffi::OsString, path::Path, time::Duration};

use crate::{
    Store, UnpackCommand,
    registry::{RetryPolicy, Timeouts},
};

/// The process that unpacks a layer is this test binary, running only this test. The arguments of
/// the store follow `--`. Without them this test does nothing.
#[test]
fn layer_process() {
    let mut args = std::env::args_os().skip_while(|arg| arg != "--");
    if args.next().is_some() {
        let _ = crate::main(args);
    }
}

/// Waits until the condition holds.
async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

fn program() -> UnpackCommand {
    let args = ["--exact", "tests::layer_process", "--"];
    UnpackCommand {
        program: "/proc/self/exe".into(),
        args: args.map(OsString::from).to_vec(),
    }
}

fn open(dir: &Path) -> Store {
    open_with(dir, Duration::from_secs(60))
}

/// Opens a store that soon gives up on a registry that hangs.
fn impatient(dir: &Path) -> Store {
    open_with(dir, Duration::from_millis(200))
}

fn open_with(dir: &Path, read: Duration) -> Store {
    let retry_policy = RetryPolicy {
        timeouts: Timeouts {
            connect: Duration::from_secs(60),
            read,
        },
        delay: Duration::from_millis(1),
    };
    Store::with_retry_policy(dir.join("store"), program(), retry_policy).expect("a store")
}

fn silent(_: String) {}
