//! Logins in the configuration of the docker command: in its `config.json`, or in the credential
//! programs that the file names, such as `docker-credential-pass`.
//!
//! Finds the same login as docker itself. The variable `DOCKER_AUTH_CONFIG` comes first, which CI systems
//! set. A registry can have a program of its own. All others have the common program. Without one, their
//! logins are in the file.

use std::{collections::BTreeMap, io, path::PathBuf};

use base64::{Engine, engine::general_purpose::STANDARD};
use muster_types::{
    parse,
    registry::{Login, LoginSecret, Registry},
};
use serde::Deserialize;

use crate::{error::Error, surroundings::Surroundings};

/// Folder of the configuration, instead of `~/.docker`.
const VARIABLE: &str = "DOCKER_CONFIG";
/// Logins that come before all others (docker `cli/config/configfile/file.go`, `GetCredentialsStore`).
const LOGINS_VARIABLE: &str = "DOCKER_AUTH_CONFIG";
/// User name with which credential programs mark an identity token.
const TOKEN_USER: &str = "<token>";
/// Error of credential programs that do not have the login.
const NOT_FOUND: &str = "credentials not found";

pub(super) struct DockerConfig {
    path: PathBuf,
    /// `None` if there is no file.
    file: Option<File>,
    /// Logins of [`LOGINS_VARIABLE`]. `None` if docker ignores them because of a mistake.
    variable: Option<BTreeMap<String, Entry>>,
}

/// Content of [`LOGINS_VARIABLE`]. Docker accepts no other fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Variable {
    auths: BTreeMap<String, VariableEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct VariableEntry {
    auth: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct File {
    auths: BTreeMap<String, Entry>,
    /// Name of the common credential program, without `docker-credential-`.
    #[serde(rename = "credsStore")]
    common_program: String,
    #[serde(rename = "credHelpers")]
    programs: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Entry {
    /// `user:password` in Base64.
    auth: String,
    username: String,
    password: String,
    identitytoken: String,
}

/// Answer of a credential program.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ProgramCredentials {
    #[serde(default)]
    username: String,
    secret: String,
}

impl DockerConfig {
    pub(super) fn read(surroundings: &dyn Surroundings) -> Result<Self, Error> {
        let folder = match surroundings
            .variable(VARIABLE)
            .filter(|path| !path.is_empty())
        {
            Some(folder) => PathBuf::from(folder),
            None => {
                let home = surroundings.variable("HOME").unwrap_or_default();
                PathBuf::from(home).join(".docker")
            }
        };
        let path = folder.join("config.json");
        let unreadable = |why: String| {
            Error::Failed(format!(
                "cannot read docker's configuration {}: {why}; repair it, or log in with `muster registry login`",
                path.display()
            ))
        };
        let file = match surroundings.read_file(&path) {
            Ok(text) => {
                let file = serde_json::from_str(&text);
                Some(file.map_err(|error| unreadable(error.to_string()))?)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(unreadable(error.to_string())),
        };
        let variable = surroundings.variable(LOGINS_VARIABLE);
        let variable = variable.filter(|text| !text.is_empty());
        Ok(Self {
            path,
            file,
            variable: variable.map_or_else(|| Some(BTreeMap::new()), |text| logins(&text)),
        })
    }

    /// Returns what docker warns about, too.
    pub(super) fn warning(&self) -> Option<String> {
        self.variable.is_none().then(|| {
            format!(
                r#"{LOGINS_VARIABLE} is ignored; write it like {{"auths": {{"ghcr.io": {{"auth": "BASE64 OF USER:PASSWORD"}}}}}}"#
            )
        })
    }

    /// Returns where logins were looked for.
    pub(super) fn place(&self) -> String {
        match self.file {
            Some(_) => format!("see {}", self.path.display()),
            None => format!("{} does not exist", self.path.display()),
        }
    }

    pub(super) fn login(
        &self,
        registry: &Registry,
        surroundings: &dyn Surroundings,
    ) -> Result<Option<Login>, Error> {
        let variable = self.variable.as_ref();
        let in_variable = variable.and_then(|logins| logins.get(registry.in_docker())?.login());
        let found = match (in_variable, &self.file) {
            (Some(login), _) => Some(login),
            (None, Some(file)) => file.login(registry, surroundings)?,
            (None, None) => None,
        };
        Ok(found.map(|(username, secret)| Login {
            registry: registry.clone(),
            username,
            secret,
        }))
    }
}

impl File {
    fn login(
        &self,
        registry: &Registry,
        surroundings: &dyn Surroundings,
    ) -> Result<Option<(String, LoginSecret)>, Error> {
        let program = of(&self.programs, registry).unwrap_or(&self.common_program);
        match program.is_empty() {
            true => Ok(of(&self.auths, registry).and_then(Entry::login)),
            false => ask(program, registry, surroundings),
        }
    }
}

/// Reads the logins of [`LOGINS_VARIABLE`]. A single mistake makes docker ignore all of them.
fn logins(text: &str) -> Option<BTreeMap<String, Entry>> {
    let variable: Variable = serde_json::from_str(text).ok()?;
    let entries = variable.auths.into_iter().map(|(key, entry)| {
        let entry = Entry {
            auth: entry.auth,
            ..Entry::default()
        };
        entry.login().is_some().then_some((key, entry))
    });
    entries.collect()
}

/// Returns the entry of a registry. Docker's own name for it comes first: there can be further
/// entries below the same host, which are not logins.
fn of<'a, T>(entries: &'a BTreeMap<String, T>, registry: &Registry) -> Option<&'a T> {
    let is_same = |key: &str| parse::registry(key).is_ok_and(|named| named == *registry);
    entries.get(registry.in_docker()).or_else(|| {
        let mut others = entries.iter().filter(|(key, _)| is_same(key));
        others.next().map(|(_, entry)| entry)
    })
}

impl Entry {
    fn login(&self) -> Option<(String, LoginSecret)> {
        let decoded = STANDARD.decode(&self.auth).ok();
        let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
        let (username, password) = match decoded.as_ref().and_then(|text| text.split_once(':')) {
            Some((username, password)) => (username, password.trim_end_matches('\0')),
            None => (self.username.as_str(), self.password.as_str()),
        };
        let secret = match (self.identitytoken.as_str(), password) {
            ("", "") => return None,
            ("", password) => LoginSecret::Password(password.to_owned()),
            (token, _) => LoginSecret::IdentityToken(token.to_owned()),
        };
        Some((username.to_owned(), secret))
    }
}

/// Asks a credential program for its login.
fn ask(
    name: &str,
    registry: &Registry,
    surroundings: &dyn Surroundings,
) -> Result<Option<(String, LoginSecret)>, Error> {
    let program = format!("docker-credential-{name}");
    let failed = |why: &str| {
        Error::Failed(format!(
            "docker's credential program {program} gave no login for {registry}: {why}; repair it, or log in with `muster \
             registry login {registry}`"
        ))
    };
    let output = surroundings
        .run(&program, &["get"], registry.in_docker())
        .map_err(|error| failed(&error.to_string()))?;
    if !output.is_success {
        // These programs write their errors to standard output.
        let said = output
            .stdout
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        return match said.contains(NOT_FOUND) {
            true => Ok(None),
            false => Err(failed(&said)),
        };
    }
    let answer: ProgramCredentials =
        serde_json::from_str(&output.stdout).map_err(|_| failed("its answer is not a login"))?;
    Ok(match (answer.username.as_str(), answer.secret) {
        (_, secret) if secret.is_empty() => None,
        (TOKEN_USER, token) => Some((String::new(), LoginSecret::IdentityToken(token))),
        (_, password) => Some((answer.username, LoginSecret::Password(password))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixed;

    #[test]
    fn logins_of_the_variable_come_first() {
        // anna:hunter2 and ci:token
        let file = r#"{"auths": {"ghcr.io": {"auth": "YW5uYTpodW50ZXIy"}, "quay.io": {"auth": "YW5uYTpodW50ZXIy"}}}"#;
        let user = |variable: &str, registry: &str| {
            let surroundings = Fixed::default()
                .variable("DOCKER_CONFIG", "/etc/docker-ci")
                .variable("DOCKER_AUTH_CONFIG", variable)
                .file("/etc/docker-ci/config.json", file);
            let config = DockerConfig::read(&surroundings).expect("a configuration");
            let registry = parse::registry(registry).expect("a registry");
            let login = config.login(&registry, &surroundings).expect("an answer");
            let name = login.map(|login| login.username).unwrap_or_default();
            (name, config.warning().is_some())
        };
        let variable = r#"{"auths": {"ghcr.io": {"auth": "Y2k6dG9rZW4="}}}"#;
        assert_eq!(user(variable, "ghcr.io"), ("ci".to_owned(), false));
        assert_eq!(user(variable, "quay.io"), ("anna".to_owned(), false));
        assert_eq!(user("", "ghcr.io"), ("anna".to_owned(), false));
        for ignored in [
            "Y2k6dG9rZW4=",
            r#"{"auths": {"ghcr.io": {"auth": "Y2k6dG9rZW4="}}, "credsStore": "pass"}"#,
            r#"{"auths": {"ghcr.io": {"auth": "Y2k6dG9rZW4="}, "quay.io": {"auth": "?"}}}"#,
        ] {
            assert_eq!(
                user(ignored, "ghcr.io"),
                ("anna".to_owned(), true),
                "{ignored}"
            );
        }
    }
}
