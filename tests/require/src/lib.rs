//! Skips a test that this machine cannot run. The skip is always printed, and is a failure with `CI=true`.

use std::{
    env,
    fmt::Display,
    io::{self, Write},
    process::Command,
    thread,
};

/// Evaluates to the value of a `Result`. If it is an error, which names what is missing, the test returns.
#[macro_export]
macro_rules! require {
    ($check:expr) => {
        match $check {
            Ok(value) => value,
            Err(why) => return $crate::skip(&why),
        }
    };
}

/// Reports that the current test cannot run.
pub fn skip(why: &dyn Display) {
    let thread = thread::current();
    let test = thread.name().unwrap_or("a test");
    assert!(
        !env::var("CI").is_ok_and(|ci| ci == "true"),
        "{test} cannot run: {why}"
    );
    // The test harness captures `eprintln!`, and shows it only for tests that fail.
    let _ = io::stderr().write_all(format!("SKIPPED {test}: {why}\n").as_bytes());
}

/// Checks that the command can be run, and succeeds.
pub fn command(words: &[&str]) -> Result<(), String> {
    match Command::new(words[0]).args(&words[1..]).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(_) | Err(_) => Err(format!("`{}` fails", words.join(" "))),
    }
}

pub fn root() -> Result<(), String> {
    let id = Command::new("id").arg("-u").output();
    let is_root = id.is_ok_and(|id| id.stdout == b"0\n");
    is_root
        .then_some(())
        .ok_or_else(|| "it needs root".to_owned())
}
