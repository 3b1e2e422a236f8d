//! The facts of a problem with a standby. The value of an obstacle travels in `detail` or `duration_ms`.

use std::time::Duration;

use muster_types::{
    problem::{StandbyGap, StandbyObstacle},
    standby::StandbyFailure,
};

use crate::{
    convert::{ConvertError, Result, field},
    v1::{self, standby_gap::Obstacle},
};

impl From<&StandbyGap> for v1::StandbyGap {
    fn from(domain: &StandbyGap) -> Self {
        let mut detail = "";
        let mut duration_ms = 0;
        let obstacle = match &domain.obstacle {
            StandbyObstacle::NotUpgraded => Obstacle::NotUpgraded,
            StandbyObstacle::SingleNode => Obstacle::SingleNode,
            StandbyObstacle::NoNode(reasons) => {
                detail = reasons;
                Obstacle::NoNode
            }
            StandbyObstacle::Unusable(sentence) => {
                detail = sentence;
                Obstacle::Unusable
            }
            StandbyObstacle::NodeDown => Obstacle::NodeDown,
            StandbyObstacle::Rounds(StandbyFailure::Unreachable) => Obstacle::Unreachable,
            StandbyObstacle::Rounds(StandbyFailure::PauseTooLong) => Obstacle::PauseTooLong,
            StandbyObstacle::Rounds(StandbyFailure::DiskFull) => Obstacle::DiskFull,
            StandbyObstacle::Rounds(StandbyFailure::DiskMissing) => Obstacle::DiskMissing,
            StandbyObstacle::Rounds(StandbyFailure::SourceMissing(volume)) => {
                detail = volume;
                Obstacle::SourceMissing
            }
            StandbyObstacle::Rounds(StandbyFailure::Image(reason)) => {
                detail = reason;
                Obstacle::Image
            }
            StandbyObstacle::Rounds(StandbyFailure::Other(message)) => {
                detail = message;
                Obstacle::OtherFailure
            }
            StandbyObstacle::Slow => Obstacle::Slow,
            StandbyObstacle::NoCopy => Obstacle::NoCopy,
            StandbyObstacle::NoConsent => Obstacle::NoConsent,
            StandbyObstacle::NoFence => Obstacle::NoFence,
            StandbyObstacle::KeepsVolumes => Obstacle::KeepsVolumes,
            StandbyObstacle::AgeUnknown => Obstacle::AgeUnknown,
            StandbyObstacle::TooOld(loss) => {
                duration_ms = field::to_millis(*loss);
                Obstacle::TooOld
            }
            StandbyObstacle::StillServing => Obstacle::StillServing,
            StandbyObstacle::LacksVolume(volume) => {
                detail = volume;
                Obstacle::LacksVolume
            }
            StandbyObstacle::Waiting(remaining) => {
                duration_ms = field::to_millis(*remaining);
                Obstacle::Waiting
            }
            StandbyObstacle::Promoting => Obstacle::Promoting,
        };
        Self {
            primary: domain.primary.clone(),
            node: domain.node.clone(),
            volume: domain.volume.clone(),
            age_ms: domain.age.map(field::to_millis),
            age_max_ms: field::to_millis(domain.age_max),
            obstacle: obstacle.into(),
            detail: detail.to_owned(),
            duration_ms,
        }
    }
}

impl TryFrom<v1::StandbyGap> for StandbyGap {
    type Error = ConvertError;
    fn try_from(wire: v1::StandbyGap) -> Result<Self> {
        // An age that rests on a wrong clock may exceed the limit for settings, and must not hide the other problems.
        let duration = Duration::from_millis(wire.duration_ms);
        let detail = wire.detail.clone();
        let obstacle = match wire.obstacle() {
            Obstacle::Unspecified => StandbyObstacle::Unusable(
                "this version of muster does not know the reason; run `muster status` on the leader".to_owned(),
            ),
            Obstacle::NotUpgraded => StandbyObstacle::NotUpgraded,
            Obstacle::SingleNode => StandbyObstacle::SingleNode,
            Obstacle::NoNode => StandbyObstacle::NoNode(detail),
            Obstacle::Unusable => StandbyObstacle::Unusable(detail),
            Obstacle::NodeDown => StandbyObstacle::NodeDown,
            Obstacle::Unreachable => StandbyObstacle::Rounds(StandbyFailure::Unreachable),
            Obstacle::PauseTooLong => StandbyObstacle::Rounds(StandbyFailure::PauseTooLong),
            Obstacle::DiskFull => StandbyObstacle::Rounds(StandbyFailure::DiskFull),
            Obstacle::DiskMissing => StandbyObstacle::Rounds(StandbyFailure::DiskMissing),
            Obstacle::SourceMissing => StandbyObstacle::Rounds(StandbyFailure::SourceMissing(detail)),
            Obstacle::Image => StandbyObstacle::Rounds(StandbyFailure::Image(detail)),
            Obstacle::OtherFailure => StandbyObstacle::Rounds(StandbyFailure::Other(detail)),
            Obstacle::Slow => StandbyObstacle::Slow,
            Obstacle::NoCopy => StandbyObstacle::NoCopy,
            Obstacle::NoConsent => StandbyObstacle::NoConsent,
            Obstacle::NoFence => StandbyObstacle::NoFence,
            Obstacle::KeepsVolumes => StandbyObstacle::KeepsVolumes,
            Obstacle::AgeUnknown => StandbyObstacle::AgeUnknown,
            Obstacle::TooOld => StandbyObstacle::TooOld(duration),
            Obstacle::StillServing => StandbyObstacle::StillServing,
            Obstacle::LacksVolume => StandbyObstacle::LacksVolume(detail),
            Obstacle::Waiting => StandbyObstacle::Waiting(duration),
            Obstacle::Promoting => StandbyObstacle::Promoting,
        };
        Ok(Self {
            primary: wire.primary,
            node: wire.node,
            volume: wire.volume,
            age: wire.age_ms.map(Duration::from_millis),
            age_max: field::duration("age_max_ms", wire.age_max_ms)?,
            obstacle,
        })
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{
        problem::{Problem, ProblemCause, SubjectKind},
        time::Timestamp,
    };

    use super::*;

    #[test]
    fn each_obstacle_keeps_its_kind_and_its_sentence() {
        let kinds = (1..).map_while(|number: i32| Obstacle::try_from(number).ok());
        let mut reasons = std::collections::BTreeSet::new();
        for kind in kinds {
            let wire = v1::StandbyGap {
                obstacle: kind.into(),
                detail: format!("{kind:?}"),
                duration_ms: 7_000,
                age_ms: Some(12_000),
                ..v1::StandbyGap::default()
            };
            let domain = StandbyGap::try_from(wire).expect("valid");
            let sent = v1::StandbyGap::from(&domain);
            assert_eq!(sent.obstacle(), kind);
            assert!(reasons.insert(domain.describe().0), "{kind:?}");
            assert_eq!(StandbyGap::try_from(sent).expect("valid"), domain);
        }
        assert!(reasons.len() > 1);
    }

    #[test]
    fn missed_writes_keep_their_period() {
        let cause = ProblemCause::VolumeMissedWrites {
            node: "host1".to_owned(),
            lost_from: Some(Timestamp::from_millis(1_000)),
            lost_until: Some(Timestamp::from_millis(9_000)),
        };
        let problem = Problem::new(SubjectKind::Volume, "data", cause);
        let received = Problem::try_from(v1::Problem::from(&problem)).expect("valid");
        assert_eq!(received, problem);
    }
}
