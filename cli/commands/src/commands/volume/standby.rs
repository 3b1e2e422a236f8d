//! Puts the standby copy of a volume into words, for `volume ls`, `inspect`, `promote` and the dashboard.
//!
//! The leader measures all ages and decides whether a copy can be promoted. This module reads no clock.

use std::time::Duration;

use muster_proto::v1::{self, volume::State};
use muster_types::{
    service::STACK_LABEL,
    show::{self, shell_word},
};

use super::is_pinned;
use crate::{error::Error, format::text::one_line};

/// Maximum number of volumes in a sentence. The others are counted.
pub(super) const NAMES_MAX: usize = 8;

/// Formats a time in whole seconds. It rounds up, so no age or loss appears smaller than it is.
pub(super) fn format_millis(millis: u64) -> String {
    show::duration(Duration::from_secs(millis.div_ceil(1_000)))
}

/// Returns a cell such as `host2, 12s behind`.
#[must_use]
pub fn summary(standby: &v1::StandbyStatus) -> String {
    let node = &standby.node_name;
    if standby.is_promoting {
        return format!("{node}, being promoted");
    }
    let Some(age_ms) = standby.age_ms else {
        return format!("{node}, no copy");
    };
    let verdict = if standby.is_behind { " (too old)" } else { "" };
    format!("{node}, {} behind{verdict}", format_millis(age_ms))
}

/// Says whether the managers promote the copy by themselves.
#[must_use]
pub fn failover(standby: &v1::StandbyStatus) -> String {
    match standby.max_loss_ms {
        Some(millis) => format!("automatic, if it loses at most {}", format_millis(millis)),
        None => "only by `muster volume promote`".to_owned(),
    }
}

/// Returns whether a promotion needs the user's word that the volume's host is off.
#[must_use]
pub fn needs_host_off(standby: &v1::StandbyStatus) -> bool {
    standby.fence_remaining_ms.is_none()
}

/// What the promotion of a volume's copy would do.
#[derive(Clone, Debug)]
pub struct PromotionPlan {
    pub volume: v1::Volume,
    pub standby: v1::StandbyStatus,
    /// The stack's other volumes on the lost node, which the copy lacks.
    left_out: Vec<String>,
    /// The services that mount a volume of the copy.
    pub(super) services: Vec<String>,
}

impl PromotionPlan {
    /// Plans the promotion of the volume with this name or id, among all `volumes` of the cluster. Fails with the next
    /// step if it has no copy that can take its place.
    pub fn of(name: &str, volumes: &[v1::Volume]) -> Result<Self, Error> {
        let mut candidates = volumes.iter();
        let volume = candidates
            .find(|volume| volume.name == name || (is_pinned(volume) && volume.id == name))
            .ok_or_else(|| {
                Error::Failed(format!("no volume {name}; `muster volume ls` lists them"))
            })?;
        let standby = match &volume.standby {
            Some(standby) if standby.can_promote || standby.is_promoting => standby,
            Some(standby) => return Err(Error::Failed(one_line(&standby.promotion_obstacle))),
            None => return Err(Error::Failed(without_standby(volume, volumes))),
        };
        let stack = volume.labels.get(STACK_LABEL);
        let mut left_out = Vec::new();
        let mut services = Vec::new();
        for other in volumes {
            if standby.volumes.contains(&other.name) {
                services.extend_from_slice(&other.services);
            } else if other.node_id == volume.node_id
                && stack.is_some()
                && other.labels.get(STACK_LABEL) == stack
            {
                left_out.push(other.name.clone());
            }
        }
        services.sort();
        services.dedup();
        Ok(Self {
            volume: volume.clone(),
            standby: standby.clone(),
            left_out,
            services,
        })
    }

    /// Returns the lines that the user confirms.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let standby = &self.standby;
        let primary = &self.volume.node_name;
        let volumes = show::listed(&standby.volumes, NAMES_MAX);
        let age = standby.age_ms.map_or_else(
            || "of unknown age".to_owned(),
            |age_ms| format!("{} old", format_millis(age_ms)),
        );
        let mut lines = vec![format!(
            "the copy of {volumes} on node {} is {age}",
            standby.node_name
        )];
        let loss_min = format_millis(standby.loss_min_ms);
        let loss_max = format_millis(standby.loss_max_ms);
        lines.push(if loss_min == loss_max {
            format!("it lacks up to {loss_max} of writes")
        } else {
            format!(
                "it lacks about {loss_min} of writes if {primary} has lost power, and up to {loss_max} if that host is \
                 only cut off"
            )
        });
        lines.push(format!(
            "if {primary} returns, it keeps those writes as former data"
        ));
        if !self.left_out.is_empty() {
            lines.push(format!(
                "the copy lacks {}; a volume with `standby: false` starts empty",
                show::listed(&self.left_out, NAMES_MAX)
            ));
        }
        lines
    }
}

/// Says what to do about a volume that has no standby.
fn without_standby(volume: &v1::Volume, volumes: &[v1::Volume]) -> String {
    let name = &volume.name;
    let stack = volume.labels.get(STACK_LABEL);
    let copied = volumes.iter().find(|other| {
        other.standby.is_some()
            && other.node_id == volume.node_id
            && stack.is_some()
            && other.labels.get(STACK_LABEL) == stack
    });
    let next_step = if let Some(copied) = copied {
        format!(
            "promote the copy of its stack with `muster volume promote {}`, after which a volume with \
             `standby: false` starts empty",
            shell_word(&copied.name)
        )
    } else if matches!(volume.state(), State::NodeDown | State::NodeRemoved) {
        format!(
            "start host {}, or restore a backup with `muster volume restore {}`",
            volume.node_name,
            shell_word(name)
        )
    } else {
        "`muster cluster update --standby 2m` gives one to the volumes of each stack".to_owned()
    };
    format!("volume {name} has no standby copy; {next_step}")
}
