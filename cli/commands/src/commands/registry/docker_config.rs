//! Credentials in the configuration of the docker command: in its `config.json`, or in the credential
//! helpers that the file names, such as `docker-credential-pass`.
//!
//! Finds the same credentials as docker itself. The variable `DOCKER_AUTH_CONFIG` comes first,
//! which CI systems set. A registry can have its own helper. All others use the default helper.
//! Without one, their credentials are in the file.
//!
//! The same file can select the builder of `docker build`.

use std::{collections::BTreeMap, io, path::PathBuf};

use base64::{Engine, engine::general_purpose::STANDARD};
use muster_types::{
    parse,
    registry::{Registry, RegistryCredentials, RegistrySecret},
};
use serde::Deserialize;

use crate::{environment::CommandEnvironment, error::Error};

/// Directory of the configuration, instead of `~/.docker`.
const VARIABLE: &str = "DOCKER_CONFIG";
/// Credentials that come before all others (docker `cli/config/configfile/file.go`, `GetCredentialsStore`).
const CREDENTIALS_VARIABLE: &str = "DOCKER_AUTH_CONFIG";
/// User name with which credential helpers mark an identity token.
const TOKEN_USER: &str = "<token>";
/// Error of credential helpers that do not have the credentials.
const NOT_FOUND: &str = "credentials not found";

pub(super) struct DockerConfig {
    path: PathBuf,
    /// `None` if there is no file.
    file: Option<File>,
    /// Credentials in [`CREDENTIALS_VARIABLE`]. `None` if docker ignores them because of a mistake.
    variable: Option<BTreeMap<String, AuthEntry>>,
}

/// Content of [`CREDENTIALS_VARIABLE`]. Docker accepts no other fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct AuthVariable {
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
    auths: BTreeMap<String, AuthEntry>,
    /// Name of the default credential helper, without `docker-credential-`.
    #[serde(rename = "credsStore")]
    default_helper: String,
    #[serde(rename = "credHelpers")]
    helpers: BTreeMap<String, String>,
    aliases: Option<BTreeMap<String, String>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AuthEntry {
    /// `user:password` in Base64.
    auth: String,
    username: String,
    password: String,
    identitytoken: String,
}

/// Response of a credential helper.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperCredentials {
    #[serde(default)]
    username: String,
    secret: String,
}

/// Returns whether `docker build` may use another builder than that of its engine.
///
/// It ignores `docker buildx use`, unless `docker buildx install` has set an alias (docker `cmd/docker/builder.go`).
pub(in crate::commands) fn may_select_builder(environment: &dyn CommandEnvironment) -> bool {
    let Ok(config) = DockerConfig::read(environment) else {
        return true;
    };
    let aliases = config.file.and_then(|file| file.aliases);
    environment.variable("BUILDX_BUILDER").is_some()
        || aliases.is_some_and(|aliases| aliases.contains_key("builder"))
}

impl DockerConfig {
    pub(super) fn read(environment: &dyn CommandEnvironment) -> Result<Self, Error> {
        let dir = match environment
            .variable(VARIABLE)
            .filter(|path| !path.is_empty())
        {
            Some(dir) => PathBuf::from(dir),
            None => {
                let home = environment.variable("HOME").unwrap_or_default();
                PathBuf::from(home).join(".docker")
            }
        };
        let path = dir.join("config.json");
        let unreadable = |why: String| {
            Error::Failed(format!(
                "cannot read docker's configuration {}: {why}; repair it, or log in with \
                 `muster registry login`",
                path.display()
            ))
        };
        let file = match environment.read_file(&path) {
            Ok(text) => {
                let file = serde_json::from_str(&text);
                Some(file.map_err(|error| unreadable(error.to_string()))?)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(unreadable(error.to_string())),
        };
        let variable = environment.variable(CREDENTIALS_VARIABLE);
        let variable = variable.filter(|text| !text.is_empty());
        Ok(Self {
            path,
            file,
            variable: variable.map_or_else(|| Some(BTreeMap::new()), |text| parse_variable(&text)),
        })
    }

    /// Returns what docker warns about, too.
    pub(super) fn warning(&self) -> Option<String> {
        self.variable.is_none().then(|| {
            format!(
                r#"{CREDENTIALS_VARIABLE} is ignored; write it like {{"auths": {{"ghcr.io": {{"auth": "BASE64 OF USER:PASSWORD"}}}}}}"#
            )
        })
    }

    /// Returns the locations that were searched for credentials.
    pub(super) fn place(&self) -> String {
        match self.file {
            Some(_) => format!("see {}", self.path.display()),
            None => format!("{} does not exist", self.path.display()),
        }
    }

    pub(super) fn login(
        &self,
        registry: &Registry,
        environment: &dyn CommandEnvironment,
    ) -> Result<Option<RegistryCredentials>, Error> {
        let variable = self.variable.as_ref();
        let in_variable = variable.and_then(|entries| entries.get(registry.in_docker())?.login());
        let found = match (in_variable, &self.file) {
            (Some(login), _) => Some(login),
            (None, Some(file)) => file.login(registry, environment)?,
            (None, None) => None,
        };
        Ok(found.map(|(username, secret)| RegistryCredentials {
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
        environment: &dyn CommandEnvironment,
    ) -> Result<Option<(String, RegistrySecret)>, Error> {
        let helper = of(&self.helpers, registry).unwrap_or(&self.default_helper);
        if helper.is_empty() {
            Ok(of(&self.auths, registry).and_then(AuthEntry::login))
        } else {
            query_helper(helper, registry, environment)
        }
    }
}

/// Reads the credentials in [`CREDENTIALS_VARIABLE`]. A single mistake makes docker ignore all of them.
fn parse_variable(text: &str) -> Option<BTreeMap<String, AuthEntry>> {
    let variable: AuthVariable = serde_json::from_str(text).ok()?;
    let entries = variable.auths.into_iter().map(|(key, entry)| {
        let entry = AuthEntry {
            auth: entry.auth,
            ..AuthEntry::default()
        };
        entry.login().is_some().then_some((key, entry))
    });
    entries.collect()
}

/// Returns the entry of a registry. Docker's own name for it comes first: there can be further
/// entries below the same host, which are not credentials.
fn of<'a, T>(entries: &'a BTreeMap<String, T>, registry: &Registry) -> Option<&'a T> {
    let is_same = |key: &str| parse::registry(key).is_ok_and(|named| named == *registry);
    entries.get(registry.in_docker()).or_else(|| {
        let mut others = entries.iter().filter(|(key, _)| is_same(key));
        others.next().map(|(_, entry)| entry)
    })
}

impl AuthEntry {
    fn login(&self) -> Option<(String, RegistrySecret)> {
        let decoded = STANDARD.decode(&self.auth).ok();
        let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
        let (username, password) = match decoded.as_ref().and_then(|text| text.split_once(':')) {
            Some((username, password)) => (username, password.trim_end_matches('\0')),
            None => (self.username.as_str(), self.password.as_str()),
        };
        let secret = match (self.identitytoken.as_str(), password) {
            ("", "") => return None,
            ("", password) => RegistrySecret::Password(password.to_owned()),
            (token, _) => RegistrySecret::IdentityToken(token.to_owned()),
        };
        Some((username.to_owned(), secret))
    }
}

/// Queries a credential helper.
fn query_helper(
    name: &str,
    registry: &Registry,
    environment: &dyn CommandEnvironment,
) -> Result<Option<(String, RegistrySecret)>, Error> {
    let helper = format!("docker-credential-{name}");
    let failed = |why: &str| {
        Error::Failed(format!(
            "docker's credential helper {helper} returned no credentials for {registry}: {why}; \
             repair it, or log in with `muster registry login {registry}`"
        ))
    };
    let output = environment
        .run(&helper, &["get"], registry.in_docker())
        .map_err(|error| failed(&error.to_string()))?;
    if !output.is_success {
        // Helpers write their errors to standard output.
        let said = output
            .stdout
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        return if said.contains(NOT_FOUND) {
            Ok(None)
        } else {
            Err(failed(&said))
        };
    }
    let response: HelperCredentials = serde_json::from_str(&output.stdout)
        .map_err(|_| failed("its output has the wrong format"))?;
    Ok(match (response.username.as_str(), response.secret) {
        (_, secret) if secret.is_empty() => None,
        (TOKEN_USER, token) => Some((String::new(), RegistrySecret::IdentityToken(token))),
        (_, password) => Some((response.username, RegistrySecret::Password(password))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeEnvironment;

    #[test]
    fn only_a_variable_or_an_alias_selects_a_builder() {
        let environment = || FakeEnvironment::default().variable("DOCKER_CONFIG", "/etc/docker-ci");
        let file = |content: &str| environment().file("/etc/docker-ci/config.json", content);
        assert!(!may_select_builder(&environment()));
        assert!(!may_select_builder(&file("{}")));
        assert!(may_select_builder(&file(
            r#"{"aliases": {"builder": "buildx"}}"#
        )));
        assert!(may_select_builder(
            &environment().variable("BUILDX_BUILDER", "ci")
        ));
    }

    #[test]
    fn credentials_from_the_variable_come_first() {
        // anna:hunter2 and ci:token
        let file = r#"{"auths": {"ghcr.io": {"auth": "YW5uYTpodW50ZXIy"}, "quay.io": {"auth": "YW5uYTpodW50ZXIy"}}}"#;
        let user = |variable: &str, registry: &str| {
            let environment = FakeEnvironment::default()
                .variable("DOCKER_CONFIG", "/etc/docker-ci")
                .variable("DOCKER_AUTH_CONFIG", variable)
                .file("/etc/docker-ci/config.json", file);
            let config = DockerConfig::read(&environment).expect("a configuration");
            let registry = parse::registry(registry).expect("a registry");
            let login = config.login(&registry, &environment).expect("a result");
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
