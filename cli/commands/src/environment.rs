//! The environment of a command besides its arguments: the clock, environment variables, files,
//! and replies that the user types. A small trait lets tests choose them.

pub mod terminal;

use std::{
    fmt, fs,
    io::{self, IsTerminal as _, Read as _, Write as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::SystemTime,
};

use muster_types::time::Timestamp;

use self::terminal::Echo;

pub trait CommandEnvironment: fmt::Debug {
    /// Returns the time for ages and relative times in the output. No decision of the cluster
    /// depends on it.
    fn now(&self) -> Timestamp;
    fn variable(&self, name: &str) -> Option<String>;
    fn read_file(&self, path: &Path) -> io::Result<String>;
    fn read_bytes(&self, path: &Path) -> io::Result<Vec<u8>>;
    /// Reads a file up to a number of bytes. The path `-` stands for standard input.
    fn read_at_most(&self, path: &Path, bytes: usize) -> io::Result<Vec<u8>>;
    /// Opens a file to read it piece by piece. The path `-` stands for standard input.
    fn open(&self, path: &Path) -> io::Result<InputFile>;
    /// Returns the directory from which relative paths start.
    fn dir(&self) -> io::Result<PathBuf>;
    /// Returns the line that the user types in reply to `question`, or `None` if there is no
    /// terminal.
    fn prompt(&self, question: &str, echo: Echo) -> io::Result<Option<String>>;
    /// Runs a subprocess with this input, and waits for it to exit.
    fn run(&self, executable: &str, args: &[&str], input: &str) -> io::Result<ProcessOutput>;
}

/// A file that is read piece by piece.
pub struct InputFile {
    pub reader: Box<dyn io::Read + Send>,
    /// `None` for a pipe.
    pub length: Option<u64>,
    pub is_terminal: bool,
}

impl fmt::Debug for InputFile {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("InputFile")
            .field("length", &self.length)
            .field("is_terminal", &self.is_terminal)
            .finish_non_exhaustive()
    }
}

/// Result of a subprocess.
pub struct ProcessOutput {
    pub is_success: bool,
    pub stdout: String,
}

/// Omits the output, which can be a secret.
impl fmt::Debug for ProcessOutput {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ProcessOutput")
            .field("is_success", &self.is_success)
            .finish_non_exhaustive()
    }
}

/// The environment of the real process.
#[derive(Clone, Copy, Debug)]
pub struct ProcessEnvironment;

impl CommandEnvironment for ProcessEnvironment {
    fn now(&self) -> Timestamp {
        let since_epoch = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        Timestamp::EPOCH + since_epoch
    }

    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }

    fn read_file(&self, path: &Path) -> io::Result<String> {
        fs::read_to_string(path)
    }

    fn read_bytes(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn read_at_most(&self, path: &Path, bytes: usize) -> io::Result<Vec<u8>> {
        let mut read = Vec::new();
        let limit = u64::try_from(bytes).unwrap_or(u64::MAX);
        if path == Path::new("-") {
            io::stdin().take(limit).read_to_end(&mut read)?;
        } else {
            fs::File::open(path)?.take(limit).read_to_end(&mut read)?;
        }
        Ok(read)
    }

    fn open(&self, path: &Path) -> io::Result<InputFile> {
        if path == Path::new("-") {
            let stdin = io::stdin();
            return Ok(InputFile {
                is_terminal: stdin.is_terminal(),
                reader: Box::new(stdin),
                length: None,
            });
        }
        let file = fs::File::open(path)?;
        let found = file.metadata()?;
        if found.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        Ok(InputFile {
            is_terminal: file.is_terminal(),
            length: found.is_file().then_some(found.len()),
            reader: Box::new(file),
        })
    }

    fn dir(&self) -> io::Result<PathBuf> {
        std::env::current_dir()
    }

    fn prompt(&self, question: &str, echo: Echo) -> io::Result<Option<String>> {
        terminal::prompt(question, echo)
    }

    fn run(&self, executable: &str, args: &[&str], input: &str) -> io::Result<ProcessOutput> {
        let mut child = Command::new(executable)
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        // A process that exits without reading its input says why in its output.
        if let Some(mut stdin) = child.stdin.take() {
            let _ = stdin.write_all(input.as_bytes());
        }
        let output = child.wait_with_output()?;
        Ok(ProcessOutput {
            is_success: output.status.success(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        })
    }
}
