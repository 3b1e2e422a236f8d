//! The standby settings of a stack, and their syntax in labels.
//!
//! The services of a stack carry the settings as labels, so they follow its releases and replace no container. The
//! cluster's `max_loss` applies to the stacks that name none.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{mount::plain_path, parse, service::ServiceSpec, show};

/// Label of a service, with `true` or `false`. The names of all other standby labels begin with it.
pub const LABEL: &str = "muster.standby";
/// The keys of [`label`].
pub const LABEL_KEYS: [&str; 4] = ["max_loss", "every", "after", "max_pause"];

/// Start of the labels of [`volume_label`], after [`LABEL`] and a dot.
pub const VOLUME_KEY_PREFIX: &str = "volume.";

/// With a shorter interval, the passes over the files would never rest.
const EVERY_MIN: Duration = Duration::from_secs(1);
/// A shorter fence would freeze tasks during the restart of a daemon or an election.
const AFTER_MIN: Duration = Duration::from_secs(10);
/// Freezing and thawing alone may take this long.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// Clients and health checks give up on a task that is frozen for longer.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// Age from which a copy without `max_loss` is behind, unless `every` is long.
const BEHIND_MIN: Duration = Duration::from_mins(2);

#[must_use]
pub fn label(key: &str) -> String {
    format!("{LABEL}.{key}")
}

/// Returns the label with which `false` leaves a volume out of the copy. `source` is the source of the mount.
#[must_use]
pub fn volume_label(source: &str) -> String {
    let source = plain_path(source).replace(char::is_whitespace, "");
    format!("{LABEL}.{VOLUME_KEY_PREFIX}{source}")
}

impl ServiceSpec {
    /// Returns whether the service leaves the data with this source out of the standby copy.
    #[must_use]
    pub fn declines_standby_of(&self, source: &str) -> bool {
        let value = self.labels.get(&volume_label(source));
        value.is_some_and(|value| value == "false")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbySettings {
    /// The user's consent to an automatic failover that loses the writes of at most this time.
    pub max_loss: Option<Duration>,
    /// Minimum time between two rounds.
    pub every: Duration,
    /// Time for which the primary has to be lost before a failover.
    pub after: Duration,
    /// Maximum time for which a round freezes the tasks.
    pub max_pause: Duration,
}

impl Default for StandbySettings {
    fn default() -> Self {
        Self {
            max_loss: None,
            every: Duration::from_secs(15),
            after: Duration::from_secs(60),
            max_pause: Duration::from_secs(1),
        }
    }
}

impl StandbySettings {
    /// Maximum of each setting. Backups suit data that may be older.
    pub const DURATION_MAX: Duration = Duration::from_hours(24);

    /// Returns the shortest `max_loss` that the other settings can meet. It allows for `after`, for the delay before a
    /// round, and for the round itself.
    #[must_use]
    pub fn max_loss_min(&self) -> Duration {
        self.after.saturating_add(self.every.saturating_mul(2))
    }

    /// Returns the [fence](super::Standby::fence) that these settings need.
    #[must_use]
    pub fn fence(&self) -> Option<Duration> {
        self.max_loss.map(|_| self.after)
    }

    /// Returns the age above which the copy is behind. A primary that is cut off takes writes for `after`, so an older
    /// copy could lose more than `max_loss`.
    #[must_use]
    pub fn age_max(&self) -> Duration {
        match self.max_loss {
            Some(max_loss) => max_loss.saturating_sub(self.after),
            None => self.every.saturating_mul(4).max(BEHIND_MIN),
        }
    }

    /// Returns the delay before the next round, after a freeze of this length. It keeps the tasks frozen for less than
    /// 1 % of the time, unless that would let the copy fall behind.
    #[must_use]
    pub fn delay_after(&self, freeze: Duration) -> Duration {
        let rest = freeze.saturating_mul(100).min(self.age_max() / 3);
        rest.max(self.every)
    }

    /// Returns the first rule that the settings break, with the next step.
    pub fn check(&self) -> Result<(), String> {
        check_range("every", self.every, EVERY_MIN, Self::DURATION_MAX)?;
        check_range("after", self.after, AFTER_MIN, Self::DURATION_MAX)?;
        check_range("max_pause", self.max_pause, PAUSE_MIN, PAUSE_MAX)?;
        let Some(max_loss) = self.max_loss else {
            return Ok(());
        };
        let shortest = self.max_loss_min();
        if max_loss < shortest {
            return Err(format!(
                "a max_loss of {} cannot be met, because a host that is cut off takes writes for {} and a round begins \
                 every {}; use at least {}, or shorten `after` and `every` in x-muster.standby",
                show::duration(max_loss),
                show::duration(self.after),
                show::duration(self.every),
                show::duration(shortest)
            ));
        }
        check_range("max_loss", max_loss, shortest, Self::DURATION_MAX)
    }
}

fn check_range(key: &str, value: Duration, min: Duration, max: Duration) -> Result<(), String> {
    if (min..=max).contains(&value) {
        return Ok(());
    }
    Err(format!(
        "the standby's {key} cannot be {}; use {} to {}",
        show::duration(value),
        show::duration(min),
        show::duration(max)
    ))
}

/// What the labels of a service say about the standby of its stack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StandbyChoice {
    pub is_on: Option<bool>,
    pub max_loss: Option<Duration>,
    pub every: Option<Duration>,
    pub after: Option<Duration>,
    pub max_pause: Option<Duration>,
}

impl StandbyChoice {
    /// Fails for a standby label with an unknown name or an invalid value. [`StandbySettings::check`] judges the
    /// values together.
    pub fn from_labels(labels: &BTreeMap<String, String>) -> Result<Self, String> {
        let mut choice = Self::default();
        for (name, value) in labels {
            let Some(rest) = name.strip_prefix(LABEL) else {
                continue;
            };
            if rest.is_empty() {
                choice.is_on = Some(switch(name, value)?);
            }
            let Some(key) = rest.strip_prefix('.') else {
                continue;
            };
            let setting = match key {
                "max_loss" => &mut choice.max_loss,
                "every" => &mut choice.every,
                "after" => &mut choice.after,
                "max_pause" => &mut choice.max_pause,
                _ if key.starts_with(VOLUME_KEY_PREFIX) => {
                    switch(name, value)?;
                    continue;
                }
                _ => {
                    return Err(format!(
                        "the label {name} is no standby setting; use one of {}",
                        LABEL_KEYS.join(", ")
                    ));
                }
            };
            *setting = Some(parse::duration(value).map_err(|error| error.to_string())?);
        }
        Ok(choice)
    }

    /// Returns this choice, with the values that it lacks taken from `other`.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self {
            is_on: self.is_on.or(other.is_on),
            max_loss: self.max_loss.or(other.max_loss),
            every: self.every.or(other.every),
            after: self.after.or(other.after),
            max_pause: self.max_pause.or(other.max_pause),
        }
    }

    /// Returns the settings of a stack with this choice, or `None` if it has no standby. Any setting turns it on.
    #[must_use]
    pub fn resolve(self, cluster_max_loss: Option<Duration>) -> Option<StandbySettings> {
        let has_setting = self != Self::default() || cluster_max_loss.is_some();
        let defaults = StandbySettings::default();
        self.is_on
            .unwrap_or(has_setting)
            .then_some(StandbySettings {
                max_loss: self.max_loss.or(cluster_max_loss),
                every: self.every.unwrap_or(defaults.every),
                after: self.after.unwrap_or(defaults.after),
                max_pause: self.max_pause.unwrap_or(defaults.max_pause),
            })
    }
}

fn switch(name: &str, value: &str) -> Result<bool, String> {
    value.parse().map_err(|_| {
        format!(
            "the label {name} cannot be {}; write true or false",
            parse::QuotedInput(value)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO_MINUTES: Option<Duration> = Some(Duration::from_mins(2));

    fn choice(labels: &[(&str, &str)]) -> Result<StandbyChoice, String> {
        let labels = labels
            .iter()
            .map(|(suffix, value)| (format!("{LABEL}{suffix}"), (*value).to_owned()));
        StandbyChoice::from_labels(&labels.collect())
    }

    fn settings(labels: &[(&str, &str)], cluster: Option<Duration>) -> Option<StandbySettings> {
        choice(labels).unwrap().resolve(cluster)
    }

    #[test]
    fn a_label_or_the_cluster_turns_the_standby_on() {
        assert_eq!(settings(&[], None), None);
        assert_eq!(settings(&[(".volume.cache", "false")], None), None);
        assert_eq!(settings(&[("", "false")], TWO_MINUTES), None);
        assert_eq!(settings(&[], TWO_MINUTES).unwrap().max_loss, TWO_MINUTES);
        assert_eq!(settings(&[(".every", "5s")], None).unwrap().fence(), None);
        let own = settings(&[(".max_loss", "5m")], TWO_MINUTES).unwrap();
        assert_eq!(own.max_loss, Some(Duration::from_mins(5)));
        assert_eq!(own.fence(), Some(own.after));
    }

    #[test]
    fn unknown_labels_and_invalid_values_are_rejected() {
        for wrong in [
            ("", "yes"),
            (".maxloss", "2m"),
            (".every", "often"),
            (".volume.cache", "no"),
        ] {
            assert!(choice(&[wrong]).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn max_loss_covers_the_time_in_which_a_cut_off_host_serves() {
        let check = |labels: &[(&str, &str)]| settings(labels, None).unwrap().check();
        assert_eq!(check(&[(".max_loss", "90s")]), Ok(()));
        assert!(check(&[(".max_loss", "89s")]).is_err());
        let short = [(".max_loss", "17s"), (".every", "1s"), (".after", "15s")];
        assert_eq!(check(&short), Ok(()));
    }

    #[test]
    fn a_long_freeze_does_not_let_the_copy_fall_behind() {
        let settings = settings(&[], TWO_MINUTES).unwrap();
        let delay = |millis| {
            settings
                .delay_after(Duration::from_millis(millis))
                .as_secs()
        };
        assert_eq!([1, 180, 5_000].map(delay), [15, 18, 20]);
    }
}
