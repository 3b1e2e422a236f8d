//! Shared parts of this crate's tests: a fake environment, objects as the daemon reports them, and
//! a fake daemon.

mod documents;
pub(crate) mod fake;
pub(crate) mod judged;
mod messages;
mod next_steps;
pub(crate) mod objects;
mod released;
mod round_trips;
pub(crate) mod screen;

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    path::{Path, PathBuf},
    sync::Mutex,
};

use muster_types::time::Timestamp;

use crate::{
    commands::standalone::{self, StandaloneCommands},
    connect::Host,
    environment::{CommandEnvironment, InputFile, ProcessOutput, terminal::Echo},
    error::Error,
};

/// 2026-11-22T00:00:00Z.
pub(crate) const NOW: Timestamp = Timestamp::from_millis(1_795_305_600_000);

#[derive(Debug, Default)]
pub(crate) struct FakeEnvironment {
    variables: BTreeMap<String, String>,
    files: BTreeMap<PathBuf, Vec<u8>>,
    /// Typed replies in the order of the prompts. `None` means that there is no terminal.
    replies: Option<Mutex<VecDeque<String>>>,
    /// Outputs of subprocesses, by their name and input.
    subprocesses: BTreeMap<(String, String), (bool, String)>,
}

impl FakeEnvironment {
    pub(crate) fn variable(mut self, name: &str, value: &str) -> Self {
        self.variables.insert(name.to_owned(), value.to_owned());
        self
    }

    pub(crate) fn file(self, path: &str, text: &str) -> Self {
        self.bytes(path, text.as_bytes())
    }

    pub(crate) fn bytes(mut self, path: &str, bytes: &[u8]) -> Self {
        self.files.insert(PathBuf::from(path), bytes.to_owned());
        self
    }

    pub(crate) fn subprocess(mut self, name: &str, input: &str, output: (bool, &str)) -> Self {
        let (is_success, stdout) = output;
        let key = (name.to_owned(), input.to_owned());
        self.subprocesses
            .insert(key, (is_success, stdout.to_owned()));
        self
    }

    pub(crate) fn replies(mut self, replies: &[&str]) -> Self {
        self.replies = Some(Mutex::new(
            replies.iter().map(|reply| (*reply).to_owned()).collect(),
        ));
        self
    }
}

impl CommandEnvironment for FakeEnvironment {
    fn now(&self) -> Timestamp {
        NOW
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).cloned()
    }

    fn read_file(&self, path: &Path) -> io::Result<String> {
        String::from_utf8(self.read_bytes(path)?).map_err(|_| io::ErrorKind::InvalidData.into())
    }

    fn read_bytes(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.files
            .get(path)
            .cloned()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn read_at_most(&self, path: &Path, bytes: usize) -> io::Result<Vec<u8>> {
        let mut read = self.read_bytes(path)?;
        read.truncate(bytes);
        Ok(read)
    }

    fn open(&self, path: &Path) -> io::Result<InputFile> {
        let bytes = self.read_bytes(path)?;
        Ok(InputFile {
            length: Some(bytes.len() as u64),
            reader: Box::new(io::Cursor::new(bytes)),
            is_terminal: false,
        })
    }

    fn dir(&self) -> io::Result<PathBuf> {
        Ok("/home/me/shop".into())
    }

    fn prompt(&self, question: &str, _: Echo) -> io::Result<Option<String>> {
        let Some(replies) = &self.replies else {
            return Ok(None);
        };
        let reply = replies.lock().expect("no test panics with it").pop_front();
        Ok(Some(reply.unwrap_or_else(|| {
            panic!("nothing was said about {question:?}")
        })))
    }

    fn run(&self, subprocess: &str, _: &[&str], input: &str) -> io::Result<ProcessOutput> {
        let key = (subprocess.to_owned(), input.to_owned());
        let (is_success, stdout) = self.subprocesses.get(&key).ok_or(io::ErrorKind::NotFound)?;
        Ok(ProcessOutput {
            is_success: *is_success,
            stdout: stdout.clone(),
        })
    }
}

/// Runs none of the standalone commands. The tests only check the command line.
pub(crate) struct NoStandaloneCommands;

impl StandaloneCommands for NoStandaloneCommands {
    fn dashboard(
        &self,
        _: standalone::dashboard::Args,
        _: &mut crate::context::Context<'_>,
    ) -> Result<(), Error> {
        Err(Error::Failed("a test has no browser".to_owned()))
    }

    fn commit(&self) -> Option<&'static str> {
        Some("9c71e8340d5f")
    }

    fn daemon(&self, _: standalone::daemon::Args) -> Result<(), Error> {
        Err(Error::Failed("a test runs no daemon".to_owned()))
    }

    fn network_process(&self, _: standalone::network_process::Args) -> Result<(), Error> {
        Err(Error::Failed("a test has no networks".to_owned()))
    }

    fn prepare_shutdown(&self, _: standalone::daemon::Args) -> Result<u32, Error> {
        Err(Error::Failed("a test has no tasks".to_owned()))
    }

    fn guard(&self, _: standalone::guard::Args) -> Result<(), Error> {
        Err(Error::Failed("a test runs no guard".to_owned()))
    }

    fn demo(&self, _: standalone::demo::Args, _: Host) -> Result<(), Error> {
        Err(Error::Failed("a test runs no demo".to_owned()))
    }
}
