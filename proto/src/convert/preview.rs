//! The result of a dry run, to the wire.

use muster_types::preview::{Preview, TaskChange, TaskEffect};

use crate::v1;

impl From<&Preview> for v1::Preview {
    fn from(domain: &Preview) -> Self {
        Self {
            tasks: domain.tasks.iter().map(Into::into).collect(),
            is_partial: domain.is_partial,
            before_update: domain.before_update.clone(),
        }
    }
}

impl From<&TaskChange> for v1::TaskChange {
    fn from(domain: &TaskChange) -> Self {
        let (effect, waiting) = match &domain.effect {
            TaskEffect::Start => (v1::TaskEffect::Start, None),
            TaskEffect::Stop => (v1::TaskEffect::Stop, None),
            TaskEffect::Replace => (v1::TaskEffect::Replace, None),
            TaskEffect::Move => (v1::TaskEffect::Move, None),
            TaskEffect::Wait(on) => (v1::TaskEffect::Wait, Some(on)),
        };
        Self {
            service: domain.service.clone(),
            slot: Some((&domain.slot).into()),
            name: domain.name.clone(),
            effect: effect.into(),
            from: domain.from.clone(),
            to: domain.to.clone(),
            waiting: waiting.map(ToString::to_string),
            waiting_reason: waiting
                .map_or(v1::WaitingReason::Unspecified, |on| on.reason().into())
                .into(),
        }
    }
}
