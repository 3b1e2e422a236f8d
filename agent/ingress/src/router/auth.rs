//! Basic authentication. Hashes are slow by design, so they get one core, and right passwords are remembered.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::IpAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use hyper::header::HeaderValue;
use muster_types::{lock::MutexExt, route::table::SecretString};
use ring::digest;
use tokio::{
    task::spawn_blocking,
    time::{Instant, timeout},
};

use super::password_hash;

const REMEMBERED_MAX: usize = 4_096;
/// Guesses that one address has in an interval. Without a limit, a remembered password could be found at full speed.
const GUESSES_MAX: usize = 60;
const GUESS_INTERVAL: Duration = Duration::from_mins(1);
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct PasswordChecker {
    /// Digests of a hash together with its password.
    verified: Mutex<HashSet<Vec<u8>>>,
    guesses: Mutex<GuessCounts>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct GuessCounts {
    until: Option<Instant>,
    by_client: HashMap<Option<IpAddr>, ClientGuesses>,
}

/// Parallel requests with one password are one guess until their check begins.
#[derive(Debug, Default)]
struct ClientGuesses {
    digests: HashSet<Vec<u8>>,
    checks: usize,
}

impl ClientGuesses {
    fn within_limit(&mut self) -> Option<&mut Self> {
        (self.digests.len().max(self.checks) < GUESSES_MAX).then_some(self)
    }
}

impl GuessCounts {
    fn of(&mut self, client: Option<IpAddr>) -> &mut ClientGuesses {
        if self.until < Some(Instant::now()) || self.by_client.len() > REMEMBERED_MAX {
            self.until = Some(Instant::now() + GUESS_INTERVAL);
            self.by_client.clear();
        }
        self.by_client.entry(client).or_default()
    }
}

fn credentials(header: &HeaderValue) -> Option<(String, String)> {
    let (_, encoded) = header
        .to_str()
        .ok()?
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = String::from_utf8(BASE64_STANDARD.decode(encoded.trim()).ok()?).ok()?;
    decoded
        .split_once(':')
        .map(|(user, password)| (user.to_owned(), password.to_owned()))
}

impl PasswordChecker {
    /// Returns `None` if the client has guessed too often, or too many checks are waiting.
    pub(super) async fn check(
        &self,
        client: Option<IpAddr>,
        users: &BTreeMap<String, SecretString>,
        header: Option<HeaderValue>,
    ) -> Option<bool> {
        let Some(((user, password), any_hash)) = header
            .as_ref()
            .and_then(credentials)
            .zip(users.values().next())
        else {
            return Some(false);
        };
        // An unknown user takes as long as a wrong password.
        let is_user = users.contains_key(&user);
        let hash = users.get(&user).unwrap_or(any_hash).0.clone();
        let key = digest::digest(&digest::SHA256, format!("{hash}{password}").as_bytes())
            .as_ref()
            .to_vec();
        self.guesses.locked().of(client).within_limit()?;
        if self.verified.locked().contains(&key) {
            return Some(is_user);
        }
        self.guesses.locked().of(client).digests.insert(key.clone());
        let turn = timeout(TURN_TIMEOUT, self.turn.clone().lock_owned())
            .await
            .ok()?;
        if self.verified.locked().contains(&key) {
            return Some(is_user);
        }
        self.guesses.locked().of(client).within_limit()?.checks += 1;
        let check = move || (password_hash::verify(password.as_bytes(), &hash), turn);
        let (is_right, turn) = spawn_blocking(check).await.ok()?;
        if is_right {
            let mut guesses = self.guesses.locked();
            let own = guesses.of(client);
            own.digests.remove(&key);
            own.checks = own.checks.saturating_sub(1);
        }
        let mut verified = self.verified.locked();
        if verified.len() >= REMEMBERED_MAX {
            verified.clear();
        }
        verified.extend(is_right.then_some(key));
        drop(turn);
        Some(is_right && is_user)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn parallel_requests_with_the_right_password_all_pass() {
        let users = [("a".to_owned(), SecretString(bcrypt::hash("b", 4).unwrap()))].into();
        let checker = PasswordChecker::default();
        let checks = (0..100)
            .map(|_| checker.check(None, &users, Some(HeaderValue::from_static("Basic YTpi"))));
        assert_eq!(
            futures_util::future::join_all(checks).await,
            [Some(true); 100]
        );
    }
}
