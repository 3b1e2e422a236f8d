//! The bank of planted bugs. Each patch in `chaos/bugs` is applied to the source tree, and its check must
//! then fail. The tree itself is patched, because a copy would need a second build of everything.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, bail, ensure};
use futures_util::FutureExt;
use tokio::signal::unix::{SignalKind, signal};

use crate::{lab::output, options::cargo};

#[derive(Clone, Debug, clap::Args)]
pub struct BugsOptions {
    /// Only the bugs whose names begin with one of these, such as 07
    names: Vec<String>,
    /// Use only tests of the gate, also for the bugs that prove an invariant of `run`
    #[arg(long)]
    gate: bool,
}

#[derive(Debug)]
struct Bug {
    name: String,
    path: PathBuf,
    area: String,
    mistake: String,
    check: Check,
}

#[derive(Debug)]
enum Check {
    /// Arguments of `cargo test`.
    Test(Vec<String>),
    /// A run with these flags must violate the invariant.
    Chaos {
        invariant: String,
        flags: Vec<String>,
    },
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("")
}

fn git_apply(flags: &[&str], patch: &Path) -> Result<()> {
    output(
        Command::new("git")
            .current_dir(root())
            .arg("apply")
            .args(flags)
            .arg(patch),
    )
    .map(drop)
}

fn bank(gate: bool) -> Result<Vec<Bug>> {
    let read = |entry: std::io::Result<fs::DirEntry>| {
        let path = entry?.path();
        Bug::read(&path, gate).with_context(|| format!("cannot read {}", path.display()))
    };
    let mut bugs = fs::read_dir(root().join("chaos/bugs"))?
        .map(read)
        .collect::<Result<Vec<_>>>()?;
    bugs.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(bugs)
}

/// Returns whether every bug was caught.
pub fn run(options: &BugsOptions, runtime: &tokio::runtime::Runtime) -> Result<bool> {
    let mut bugs = bank(options.gate)?;
    for name in &options.names {
        ensure!(
            bugs.iter().any(|bug| bug.name.starts_with(name)),
            "no name in chaos/bugs begins with {name:?}"
        );
    }
    bugs.retain(|bug| {
        options.names.is_empty() || options.names.iter().any(|name| bug.name.starts_with(name))
    });
    let dir = root().join("target/bugs");
    fs::create_dir_all(&dir)?;
    let lock = File::create(dir.join("lock"))?;
    lock.try_lock()
        .context("another run is planting bugs in this tree; wait for it")?;
    let planted = dir.join("planted.patch");
    if planted.exists() && git_apply(&["--reverse"], &planted).is_ok() {
        eprintln!("removed the bug of a run that was killed");
    }
    // A signal must not leave a bug in the tree.
    let _entered = runtime.enter();
    let mut signals = [
        signal(SignalKind::interrupt())?,
        signal(SignalKind::terminate())?,
        signal(SignalKind::hangup())?,
    ];
    let mut run_check = |bug: &Bug| {
        let catcher = bug.check.run(&dir.join(&bug.name));
        ensure!(
            signals
                .iter_mut()
                .all(|signal| signal.recv().now_or_never().is_none()),
            "interrupted"
        );
        catcher.with_context(|| {
            format!(
                "no result for {0}; its output is in target/bugs/{0}.log",
                bug.name
            )
        })
    };
    // The control of the invariants is the short run in the full tier.
    for bug in bugs
        .iter()
        .filter(|bug| matches!(bug.check, Check::Test(_)))
    {
        if let Some(test) = run_check(bug)? {
            bail!("{test} fails without a planted bug; fix it first");
        }
    }
    println!("| Bug | Area | Mistake | Caught by |\n|---|---|---|---|");
    let mut caught = 0;
    for bug in &bugs {
        git_apply(&[], &bug.path)
            .with_context(|| format!("{} does not apply; adapt it to the code", bug.name))?;
        let catcher = fs::copy(&bug.path, &planted)
            .map_err(anyhow::Error::from)
            .and_then(|_| run_check(bug));
        git_apply(&["--reverse"], &bug.path)
            .with_context(|| format!("{} is still in the tree; remove it by hand", bug.name))?;
        fs::remove_file(&planted)?;
        let catcher = catcher?;
        caught += usize::from(catcher.is_some());
        println!(
            "| {} | {} | {} | {} |",
            bug.name,
            bug.area,
            bug.mistake,
            catcher.as_deref().unwrap_or("**nothing**")
        );
    }
    println!(
        "\n{caught} of {} caught; build again before you use a binary in target/debug",
        bugs.len()
    );
    Ok(caught == bugs.len())
}

impl Bug {
    fn read(path: &Path, gate: bool) -> Result<Self> {
        let patch = fs::read_to_string(path)?;
        let values = |key: &'static str| {
            patch
                .lines()
                .take_while(|line| !line.is_empty())
                .filter_map(move |line| line.strip_prefix(key))
        };
        let value = |key| {
            values(key)
                .next()
                .map(str::to_owned)
                .with_context(|| format!("it has no line that begins with {key:?}"))
        };
        let check = |line: &str| match &line
            .split_whitespace()
            .map(str::to_owned)
            .collect::<Vec<_>>()[..]
        {
            [kind, args @ ..] if kind == "test" => Ok(Check::Test(args.to_vec())),
            [kind, invariant, flags @ ..] if kind == "chaos" => Ok(Check::Chaos {
                invariant: invariant.clone(),
                flags: flags.to_vec(),
            }),
            _ => bail!("a check is `test ARGS` or `chaos INVARIANT FLAGS`, not {line:?}"),
        };
        Ok(Self {
            name: path
                .file_stem()
                .unwrap_or_default()
                .to_string_lossy()
                .into(),
            path: path.to_owned(),
            area: value("Area: ")?,
            mistake: value("Mistake: ")?,
            check: match values("Gate: ").next() {
                Some(line) if gate => check(line)?,
                Some(_) | None => check(&value("Check: ")?)?,
            },
        })
    }
}

impl Check {
    /// Returns the test or invariant that fails.
    fn run(&self, out: &Path) -> Result<Option<String>> {
        let mut log = File::create(out.with_extension("log"))?;
        let mut cargo = cargo();
        cargo
            .current_dir(root())
            .env("CARGO_INCREMENTAL", "1")
            .env("CARGO_TARGET_DIR", root().join("target"))
            .env_remove("UPDATE_EXPECT")
            .stderr(log.try_clone()?);
        match self {
            Self::Test(args) => {
                eprintln!("cargo test {}", args.join(" "));
                let output = cargo.arg("test").args(args).output()?;
                log.write_all(&output.stdout)?;
                let printed = String::from_utf8_lossy(&output.stdout);
                let failed = printed
                    .lines()
                    .find_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED"));
                ensure!(
                    failed.is_some() || output.status.success(),
                    "the tests did not run"
                );
                Ok(failed.map(|test| format!("`{test}`")))
            }
            Self::Chaos { invariant, flags } => {
                eprintln!("muster-chaos run {}", flags.join(" "));
                // These targets select the features of the tests, whose dependencies are already built.
                ensure!(
                    cargo
                        .args(["build", "--workspace", "--bin=muster", "--examples"])
                        .status()?
                        .success(),
                    "the build failed"
                );
                if out.exists() {
                    fs::remove_dir_all(out)?;
                }
                let mut run = Command::new("/proc/self/exe");
                run.current_dir(root())
                    .args(
                        "run --seed 1 --engine embedded --muster target/debug/muster --out"
                            .split(' '),
                    )
                    .arg(out)
                    .args(flags);
                let mut run = run
                    .stdout(Stdio::piped())
                    .stderr(log.try_clone()?)
                    .spawn()?;
                let mut lines = BufReader::new(run.stdout.take().context("no pipe")?)
                    .lines()
                    .map_while(Result::ok);
                let violation = format!("violation of {invariant}:");
                let is_caught =
                    lines.any(|line| writeln!(log, "{line}").is_ok() && line.contains(&violation));
                run.kill()?;
                run.wait()?;
                ensure!(
                    is_caught || out.join("index.html").exists(),
                    "the run did not start"
                );
                Ok(is_caught.then(|| format!("invariant `{invariant}`")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn every_bug_names_a_test_of_the_gate() {
        for bug in bank(true).unwrap() {
            assert!(matches!(bug.check, Check::Test(_)), "{}", bug.name);
        }
    }

    #[test]
    fn every_bug_applies_to_the_present_code() {
        muster_lab::require!(muster_lab::require::command(&["git", "--version"]));
        let bugs = bank(false).unwrap();
        assert!(bugs.len() >= 36);
        for bug in bugs {
            git_apply(&["--check"], &bug.path)
                .context(bug.name)
                .unwrap();
            if let Check::Chaos { invariant, flags } = bug.check {
                crate::run::RunOptions::try_parse_from([invariant].into_iter().chain(flags))
                    .unwrap();
            }
        }
    }
}
