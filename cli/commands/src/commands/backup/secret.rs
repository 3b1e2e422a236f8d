//! Obtains the secret that encrypts or decrypts a backup file, for `muster backup` and `muster restore`.
//!
//! The first of these sources that is present is used: `--key-file`, `--passphrase-file`, the variable
//! `MUSTER_PASSPHRASE`, and a prompt. No flag takes the secret itself, so it never appears in a command line.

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
    /// Returns whether the secret would come from a prompt. It reads no file, because a pipe can be read only once.
    pub(crate) fn needs_prompt(&self, environment: &dyn CommandEnvironment) -> bool {
        self.key_file.is_none()
            && self.passphrase_file.is_none()
            && environment.variable(VARIABLE).is_none()
    }

    /// Returns the secret for a new backup. A passphrase has to have a minimum length, and is typed
    /// twice.
    pub(super) fn for_new_backup(
        &self,
        environment: &dyn CommandEnvironment,
    ) -> Result<Secret, Error> {
        if let Some(path) = &self.key_file {
            return read_key_file(path, KeyFileUse::Seal, environment);
        }
        let passphrase = match self.passphrase_without_prompt(environment)? {
            Some(passphrase) => passphrase,
            None => prompt_for_new_passphrase(environment)?,
        };
        check_passphrase_length(&passphrase)?;
        Ok(Secret::Passphrase(passphrase))
    }

    /// Returns the secret for an existing backup. Its header records the kind of secret.
    pub(super) fn for_existing_backup(
        &self,
        kind: SecretKind,
        environment: &dyn CommandEnvironment,
    ) -> Result<Secret, Error> {
        if let Some(path) = &self.key_file {
            return read_key_file(path, KeyFileUse::Open, environment);
        }
        match (self.passphrase_without_prompt(environment)?, kind) {
            // If the backup needs a key file, the attempt to open it says so.
            (Some(passphrase), SecretKind::Passphrase | SecretKind::KeyFile) => {
                Ok(Secret::Passphrase(passphrase))
            }
            (None, SecretKind::Passphrase) => {
                prompt_for_passphrase("passphrase of the backup: ", environment)
                    .map(Secret::Passphrase)
            }
            (None, SecretKind::KeyFile) => Err(Error::Failed(
                "this backup is encrypted with a key file; give that file with --key-file"
                    .to_owned(),
            )),
        }
    }

    /// Returns the passphrase from `--passphrase-file` or from the variable, or `None` if neither is present.
    fn passphrase_without_prompt(
        &self,
        environment: &dyn CommandEnvironment,
    ) -> Result<Option<String>, Error> {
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

fn prompt_for_new_passphrase(environment: &dyn CommandEnvironment) -> Result<String, Error> {
    let passphrase = prompt_for_passphrase("passphrase for the backup: ", environment)?;
    // A passphrase that is too short is rejected before the user has to repeat it.
    check_passphrase_length(&passphrase)?;
    let repeated = prompt_for_passphrase("repeat the passphrase: ", environment)?;
    if repeated != passphrase {
        return Err(Error::Failed(
            "the passphrases differ, and no backup was made; try again".to_owned(),
        ));
    }
    Ok(passphrase)
}

fn check_passphrase_length(passphrase: &str) -> Result<(), Error> {
    if passphrase.chars().count() < PASSPHRASE_CHARS_MIN {
        return Err(Error::Failed(format!(
            "the passphrase is too short and could be guessed; use at least \
             {PASSPHRASE_CHARS_MIN} characters"
        )));
    }
    Ok(())
}

fn prompt_for_passphrase(
    question: &str,
    environment: &dyn CommandEnvironment,
) -> Result<String, Error> {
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

fn read_key_file(
    path: &Path,
    purpose: KeyFileUse,
    environment: &dyn CommandEnvironment,
) -> Result<Secret, Error> {
    let key = environment
        .read_bytes(path)
        .map_err(|error| unreadable(path, &error))?;
    let path = path.display();
    match key.len() {
        KEY_FILE_BYTES_MIN..=KEY_FILE_BYTES_MAX => Ok(Secret::KeyFile(key)),
        0..KEY_FILE_BYTES_MIN => Err(Error::Failed(match purpose {
            KeyFileUse::Seal => format!(
                "the key file {path} has fewer than {KEY_FILE_BYTES_MIN} bytes; make one with \
                 `head -c 32 /dev/urandom > {path}`"
            ),
            KeyFileUse::Open => format!(
                "the key file {path} has fewer than {KEY_FILE_BYTES_MIN} bytes, so it cannot be \
                 the complete key of this backup; name the right file or an intact copy"
            ),
        })),
        _ => Err(Error::Failed(format!(
            "the key file {path} is larger than 1MiB; check that it is the right file"
        ))),
    }
}

fn unreadable(path: &Path, error: &std::io::Error) -> Error {
    Error::Failed(format!(
        "cannot read {}: {error}; name another file",
        path.display()
    ))
}
