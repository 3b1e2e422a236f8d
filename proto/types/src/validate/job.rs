//! Jobs, and settings that have no meaning for tasks that run to completion.

use super::{Result, ValidationError};
use crate::{
    restart::RestartCondition,
    rollout::UpdateConfig,
    service::{Mode, REPLICAS_MAX, ServiceSpec},
};

pub(super) fn check(spec: &ServiceSpec) -> Result {
    match spec.mode {
        Mode::Replicated { .. } | Mode::Global => return Ok(()),
        Mode::ReplicatedJob { completions, .. } if completions > REPLICAS_MAX => {
            return Err(ValidationError::new(
                "mode.job.completions",
                format!("a job cannot have {completions} tasks"),
                format!("use {REPLICAS_MAX} at most"),
            ));
        }
        Mode::ReplicatedJob {
            max_concurrent: Some(0),
            ..
        } => {
            return Err(ValidationError::new(
                "mode.job.max_concurrent",
                "a job with 0 tasks at a time never runs any",
                "use 1 or more, or leave the limit out",
            ));
        }
        Mode::ReplicatedJob { .. } | Mode::GlobalJob => {}
    }
    if spec.task.restart.condition == RestartCondition::Any {
        return Err(ValidationError::new(
            "task.restart.condition",
            "a job cannot have the restart condition any, because its tasks run to completion",
            "use on-failure or none",
        ));
    }
    for (name, config) in [("update", &spec.update), ("rollback", &spec.rollback)] {
        if *config != UpdateConfig::default() {
            return Err(ValidationError::new(
                name,
                format!(
                    "a job cannot have {name} settings, because a change runs all its tasks again"
                ),
                "leave them out",
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn every_rule_has_a_sentence() {
        let mode = |completions, max_concurrent| Mode::ReplicatedJob {
            completions,
            max_concurrent,
        };
        let mut job = ServiceSpec::new("import", "app:1");
        job.mode = mode(REPLICAS_MAX, Some(1));
        let mut sentences = check(&job).expect_err("it runs forever").to_string();
        job.task.restart.condition = RestartCondition::OnFailure;
        assert_eq!(check(&job), Ok(()));
        let changes: [fn(&mut ServiceSpec); 2] = [
            |spec| spec.update.canary = 1,
            |spec| spec.rollback.parallelism = 2,
        ];
        let mut broken = vec![job.clone(); 4];
        broken[0].mode = mode(REPLICAS_MAX + 1, None);
        broken[1].mode = mode(1, Some(0));
        changes
            .iter()
            .zip(&mut broken[2..])
            .for_each(|(change, spec)| change(spec));
        for spec in &broken {
            let invalid = check(spec).expect_err("it breaks a rule");
            sentences += &format!("\n{}: {invalid}", invalid.field);
        }
        expect![[r#"
            a job cannot have the restart condition any, because its tasks run to completion; use on-failure or none
            mode.job.completions: a job cannot have 10001 tasks; use 10000 at most
            mode.job.max_concurrent: a job with 0 tasks at a time never runs any; use 1 or more, or leave the limit out
            update: a job cannot have update settings, because a change runs all its tasks again; leave them out
            rollback: a job cannot have rollback settings, because a change runs all its tasks again; leave them out"#]].assert_eq(&sentences);
    }
}
