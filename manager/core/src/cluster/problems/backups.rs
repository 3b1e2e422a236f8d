//! Problems of backups, and the decisions that a restored cluster waits for.

use muster_types::{
    problem::{Problem, ProblemCause, SubjectKind},
    service::STACK_LABEL,
    time::Timestamp,
};

use super::LeaderFacts;
use crate::{
    state::{BackupSubject, State},
    volumes::operations::{backups, default_backups, default_backups::DefaultBackup},
};

pub(super) fn problems(state: &State, facts: &LeaderFacts<'_>) -> Vec<Problem> {
    let mut problems = of_records(state, facts.now);
    problems.extend(of_defaults(state, facts));
    problems.extend(of_stores(state));
    problems.extend(of_restore(state));
    problems
}

fn of_defaults(state: &State, facts: &LeaderFacts<'_>) -> Vec<Problem> {
    let are_optional = state
        .cluster()
        .is_some_and(|cluster| cluster.spec.are_backups_optional);
    // A rehearsal writes to no store on purpose.
    if state.is_confined() {
        return Vec::new();
    }
    let mut problems = Vec::new();
    for (name, default) in default_backups::all(state, facts.now) {
        let cause = match default {
            DefaultBackup::Daily(_) => continue,
            DefaultBackup::NoStore if are_optional => continue,
            DefaultBackup::NoStore => ProblemCause::BackupMissing,
            DefaultBackup::Announced { policy, begins_at } => ProblemCause::BackupAnnounced {
                store: policy.store,
                size_bytes: facts.volume_sizes.get(&name).copied(),
                begins_at,
            },
        };
        let volume = state.volumes().get(&name);
        problems.push(Problem {
            stack: volume.and_then(|volume| volume.labels.get(STACK_LABEL).cloned()),
            ..Problem::new(SubjectKind::Volume, name, cause)
        });
    }
    problems
}

fn of_restore(state: &State) -> impl Iterator<Item = Problem> {
    let access = state.access();
    let suspended = access.suspended.iter().filter_map(|id| {
        let token = access.tokens.get(id)?.name.clone();
        Some(ProblemCause::TokenSuspended { token })
    });
    let confined = state.is_confined().then_some(ProblemCause::ClusterConfined);
    let causes = confined.into_iter().chain(suspended);
    causes.map(|cause| Problem::new(SubjectKind::Cluster, "", cause))
}

fn of_stores(state: &State) -> impl Iterator<Item = Problem> {
    let stores = state.operations().stores.values();
    stores
        .filter(|store| store.is_inherited && !store.is_read_only)
        .map(|store| {
            let store = store.name.clone();
            Problem::new(
                SubjectKind::Cluster,
                "",
                ProblemCause::StoreInherited { store },
            )
        })
}

fn of_records(state: &State, now: Timestamp) -> Vec<Problem> {
    let policies = backups::scheduled_policies(state, now);
    let problems = state
        .operations()
        .records()
        .filter_map(|(subject, record)| {
            let (cause, since) = match (&record.failure, record.attempt.clone()) {
                (Some(failure), Some((at, store))) => (
                    ProblemCause::BackupFailed {
                        store,
                        detail: failure.to_string(),
                    },
                    Some(at),
                ),
                (_, _) => {
                    let (policy, _) = policies.get(&subject).filter(|_| record.is_overdue)?;
                    (
                        ProblemCause::BackupOverdue {
                            store: policy.store.clone(),
                        },
                        backups::awaited_since(record),
                    )
                }
            };
            let cause = match (&subject, cause) {
                (BackupSubject::Verification(_), ProblemCause::BackupFailed { store, detail }) => {
                    ProblemCause::VerificationFailed { store, detail }
                }
                (BackupSubject::Verification(_), ProblemCause::BackupOverdue { store }) => {
                    ProblemCause::VerificationFailed {
                        store,
                        detail: "it is overdue".to_owned(),
                    }
                }
                (_, cause) => cause,
            };
            let (kind, name) = match subject {
                BackupSubject::State(_) => (SubjectKind::Cluster, String::new()),
                BackupSubject::Volume(name) | BackupSubject::Verification(name) => {
                    (SubjectKind::Volume, name)
                }
            };
            let stack = state
                .volumes()
                .get(&name)
                .and_then(|volume| volume.labels.get(STACK_LABEL))
                .cloned();
            Some(Problem {
                stack,
                since,
                ..Problem::new(kind, name, cause)
            })
        });
    problems.collect()
}
