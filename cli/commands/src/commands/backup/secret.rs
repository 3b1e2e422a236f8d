//! Chooses the secret of a backup: from a file, the environment or the terminal.

use std::path::{Path, PathBuf};

use super::seal::{Secret, SecretKind};
use crate::{
    environment::{CommandEnvironment, terminal::Echo},
    error::Error,
};

/// Environment variable with the passphrase, for scripts.
pub(super) const VARIABLE: &str = "MUSTER_PASSPHRASE";
/// Minimum length of a passphrase. Shorter ones can be guessed despite the slow key derivation.
const PASSPHRASE_CHARS_MIN: usize = 8;
/// Minimum size of a key file. The derived key has the same size.
const KEY_FILE_BYTES_MIN: usize = 32;
/// Maximum size of a key file. A larger file was probably named by mistake.
const KEY_FILE_BYTES_MAX: usize = 1 << 20;

#[derive(clap::Args, Clone, Debug, Default)]
pub struct SecretFlags {
    /// File with the passphrase in its first line
    ///
    /// Without it, the passphrase comes from the variable MUSTER_PASSPHRASE or from a prompt.
    #[arg(long, value_name = "FILE", conflicts_with = "key_file")]
    pub passphrase_file: Option<PathBuf>,
    /// Key file of at least 32 random bytes, instead of a passphrase
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
}

impl SecretFlags {
    /// Returns the secret for a new backup. A passphrase has to have a minimum length, and is typed
    /// twice.
    pub(super) fn choose(&self, environment: &dyn CommandEnvironment) -> Result<Secret, Error> {
        if let Some(path) = &self.key_file {
            return key_file(path, KeyFileUse::Seal, environment);
        }
        let passphrase = match self.given(environment)? {
            Some(given) => given,
            None => {
                let first = prompt_for("passphrase for the backup: ", environment)?;
                long_enough(&first)?;
                if prompt_for("repeat the passphrase: ", environment)? != first {
                    return Err(Error::Failed(
                        "the passphrases differ, and no backup was made; try again".to_owned(),
                    ));
                }
                first
            }
        };
        long_enough(&passphrase)?;
        Ok(Secret::Passphrase(passphrase))
    }

    /// Returns the secret for an existing backup. Its header records the kind of secret.
    pub(super) fn recall(
        &self,
        kind: SecretKind,
        environment: &dyn CommandEnvironment,
    ) -> Result<Secret, Error> {
        if let Some(path) = &self.key_file {
            return key_file(path, KeyFileUse::Open, environment);
        }
        match (self.given(environment)?, kind) {
            // The file decides whether the kind fits.
            (Some(given), SecretKind::Passphrase | SecretKind::KeyFile) => {
                Ok(Secret::Passphrase(given))
            }
            (None, SecretKind::Passphrase) => {
                prompt_for("passphrase of the backup: ", environment).map(Secret::Passphrase)
            }
            (None, SecretKind::KeyFile) => Err(Error::Failed(
                "this backup is encrypted with a key file; give that file with --key-file"
                    .to_owned(),
            )),
        }
    }

    fn given(&self, environment: &dyn CommandEnvironment) -> Result<Option<String>, Error> {
        let Some(path) = &self.passphrase_file else {
            return Ok(environment.variable(VARIABLE));
        };
        let text = environment
            .read_file(path)
            .map_err(|error| unreadable(path, &error))?;
        match text.lines().next() {
            Some(line) if !line.is_empty() => Ok(Some(line.to_owned())),
            Some(_) | None => Err(Error::Failed(format!(
                "the first line of {} is empty; write the passphrase into it",
                path.display()
            ))),
        }
    }
}

fn long_enough(passphrase: &str) -> Result<(), Error> {
    if passphrase.chars().count() < PASSPHRASE_CHARS_MIN {
        return Err(Error::Failed(format!(
            "the passphrase is too short and could be guessed; use at least \
             {PASSPHRASE_CHARS_MIN} characters"
        )));
    }
    Ok(())
}

fn prompt_for(question: &str, environment: &dyn CommandEnvironment) -> Result<String, Error> {
    match environment.prompt(question, Echo::Hidden) {
        Ok(Some(typed)) => Ok(typed),
        Ok(None) => Err(Error::Failed(format!(
            "there is no terminal to prompt for the passphrase; give it with --passphrase-file or \
             {VARIABLE}, or use --key-file"
        ))),
        Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {
            Err(Error::AlreadyReported)
        }
        Err(error) => Err(Error::Failed(format!(
            "cannot read the passphrase from the terminal: {error}; give it with --passphrase-file"
        ))),
    }
}

/// Purpose of a key file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyFileUse {
    Seal,
    /// The key file exists already, so the error does not suggest making a new one.
    Open,
}

fn key_file(
    path: &Path,
    to: KeyFileUse,
    environment: &dyn CommandEnvironment,
) -> Result<Secret, Error> {
    let key = environment
        .read_bytes(path)
        .map_err(|error| unreadable(path, &error))?;
    let shown = path.display();
    match key.len() {
        KEY_FILE_BYTES_MIN..=KEY_FILE_BYTES_MAX => Ok(Secret::KeyFile(key)),
        0..KEY_FILE_BYTES_MIN => Err(Error::Failed(match to {
            KeyFileUse::Seal => format!(
                "the key file {shown} has fewer than {KEY_FILE_BYTES_MIN} bytes; make one with \
                 `head -c 32 /dev/urandom > {shown}`"
            ),
            KeyFileUse::Open => format!(
                "the key file {shown} has fewer than {KEY_FILE_BYTES_MIN} bytes, so it cannot be \
                 the complete key of this backup; name the right file or an intact copy"
            ),
        })),
        _ => Err(Error::Failed(format!(
            "the key file {shown} is larger than 1MiB; check that it is the right file"
        ))),
    }
}

fn unreadable(path: &Path, error: &std::io::Error) -> Error {
    Error::Failed(format!(
        "cannot read {}: {error}; name another file",
        path.display()
    ))
}
