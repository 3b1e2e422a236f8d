//! Commands on this machine that must succeed.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// Runs a script with arguments, and returns its output.
pub fn shell(script: &str, args: &[&str]) -> Result<String> {
    output(
        Command::new("bash")
            .args(["-ec", script, "bash"])
            .args(args),
    )
}

/// Runs the words of a line, and returns the whole output. Panics if the command fails.
#[track_caller]
pub fn run(line: &str) -> String {
    let mut words = line.split_whitespace();
    let output = Command::new(words.next().expect("a command"))
        .args(words)
        .output()
        .expect("the command is installed");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{line}: {error}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns the output of a command, without the white space around it.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("cannot run {}", command.get_program().display()))?;
    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(
        output.status.success(),
        "{}: {printed}{}",
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(printed.trim().to_owned())
}
