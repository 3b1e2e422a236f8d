//! Services that break the rule for writers, because they ran that way before an upgrade or an import.

use muster_types::{
    problem::{Problem, ProblemCause, SubjectKind},
    show,
    stack::owner,
    writer::SecondTask,
};

use crate::{
    state::State,
    volumes::writers::{self, Breach},
};

/// Maximum number of other services that a problem names. The rest is counted.
const NAMES_MAX: usize = 4;

pub(super) fn problems(state: &State) -> Vec<Problem> {
    if !state.is_upgraded() {
        return Vec::new();
    }
    let problems = writers::breaches(state).into_iter().map(|(spec, breach)| {
        let cause = match breach {
            Breach::Beside(data, holders) => {
                let holders: Vec<String> = holders
                    .iter()
                    .map(|name| format!("service {name}"))
                    .collect();
                ProblemCause::SecondWriter {
                    detail: format!("{data} beside {}", show::listed(&holders, NAMES_MAX)),
                }
            }
            Breach::Own(SecondTask::Replicas(data)) => ProblemCause::ReplicasShareData {
                detail: data.to_string(),
            },
            Breach::Own(SecondTask::StartFirst(data)) => ProblemCause::WriterStartsFirst {
                detail: data.to_string(),
            },
        };
        Problem {
            stack: owner(&spec.labels).map(str::to_owned),
            ..Problem::new(SubjectKind::Service, spec.name.clone(), cause)
        }
    });
    problems.collect()
}
