//! Rejects a rollout's pause, resumption or promotion in a state that does not allow it, before anything
//! is proposed. The message names the next step for each case. `apply` has one rejection for
//! several of these cases. Its responses are part of the state, because repeated requests get them
//! again. They therefore stay as the first release gives them (`docs/adr/0007-log-formats.md`).

use muster_core::{command::RolloutControl, rejection::Rejection};
use muster_types::{
    rollout::{PauseReason, RolloutConfidence, RolloutState},
    service::Service,
};
use tonic::Status;

use crate::status;

pub(super) fn check(service: &Service, steer: RolloutControl) -> Result<(), Status> {
    let Some(rollout) = service
        .rollout
        .as_deref()
        .filter(|rollout| rollout.state == RolloutState::Paused)
    else {
        return Ok(());
    };
    let name = &service.spec.name;
    let has_canaries =
        service.spec.update.canary > 0 && rollout.trust < RolloutConfidence::Promoted;
    match (steer, rollout.hold) {
        (RolloutControl::Pause, Some(PauseReason::Canary)) => Err(status::rejected(
            &Rejection::WaitsForPromotion(name.clone()),
        )),
        (RolloutControl::Promote, Some(PauseReason::ByHand)) if has_canaries => {
            Err(Status::failed_precondition(format!(
                "the update of service {name} was paused before its canaries have shown that they \
                 work; go on with `muster service resume {name}`, and promote it once they have"
            )))
        }
        (RolloutControl::Promote, Some(PauseReason::Failure) | None) if has_canaries => {
            Err(Status::failed_precondition(format!(
                "the update of service {name} is paused because canaries of it failed or did not \
                 become ready; mend it with `muster service update {name}`, or go back with \
                 `muster service rollback {name}`"
            )))
        }
        (RolloutControl::Pause | RolloutControl::Resume | RolloutControl::Promote, _) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, sync::Arc};

    use expect_test::{Expect, expect};
    use muster_types::{
        id::ServiceId,
        rollout::Rollout,
        service::ServiceSpec,
        time::Timestamp,
        version::{TemplateVersion, Version},
    };

    use super::*;

    fn paused(hold: Option<PauseReason>, trust: RolloutConfidence, canary: u32) -> Service {
        let mut spec = ServiceSpec::new("web", "app:1");
        spec.update.canary = canary;
        let rollout = Rollout {
            hook: None,
            analysis: None,
            state: RolloutState::Paused,
            target: TemplateVersion(1),
            started_at: Timestamp::EPOCH,
            completed_at: None,
            progressed_at: Timestamp::EPOCH,
            done: BTreeSet::new(),
            failed: BTreeSet::new(),
            failures: Vec::new(),
            message: String::new(),
            hold,
            trust,
            canaries: BTreeSet::new(),
            unfit: BTreeSet::new(),
            is_over_budget: false,
        };
        Service {
            id: ServiceId::from_bits(1),
            version: Version(1),
            created_at: Timestamp::EPOCH,
            updated_at: Timestamp::EPOCH,
            template: Arc::new(spec.template()),
            template_version: TemplateVersion(1),
            previous: None,
            ports: Vec::new(),
            rollout: Some(Box::new(rollout)),
            run: None,
            spec,
            virtual_addresses: Vec::new(),
        }
    }

    fn says(service: &Service, steer: RolloutControl, expected: Expect) {
        let result = check(service, steer).map_err(|status| status.message().to_owned());
        expected.assert_eq(&result.err().unwrap_or_default());
    }

    #[test]
    fn a_rejection_names_the_step_that_continues_the_update() {
        let held = paused(Some(PauseReason::Canary), RolloutConfidence::Proven, 1);
        says(
            &held,
            RolloutControl::Pause,
            expect![
                "the update of service web waits for the promotion of its canaries; go on with \
                 `muster service promote web`, or back with `muster service rollback web`"
            ],
        );
        says(&held, RolloutControl::Promote, expect![""]);
        let by_hand = paused(Some(PauseReason::ByHand), RolloutConfidence::Unproven, 1);
        says(&by_hand, RolloutControl::Pause, expect![""]);
        says(
            &by_hand,
            RolloutControl::Promote,
            expect![[
                r#"the update of service web was paused before its canaries have shown that they work; go on with `muster service resume web`, and promote it once they have"#
            ]],
        );
        let failed = paused(Some(PauseReason::Failure), RolloutConfidence::Unproven, 1);
        says(
            &failed,
            RolloutControl::Promote,
            expect![[
                r#"the update of service web is paused because canaries of it failed or did not become ready; mend it with `muster service update web`, or go back with `muster service rollback web`"#
            ]],
        );
        let without = paused(Some(PauseReason::ByHand), RolloutConfidence::Unproven, 0);
        says(&without, RolloutControl::Promote, expect![""]);
        let promoted = paused(Some(PauseReason::ByHand), RolloutConfidence::Promoted, 1);
        says(&promoted, RolloutControl::Promote, expect![""]);
    }
}
