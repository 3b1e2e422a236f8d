//! Checks that the parser accepts each command of each problem's next step.
//!
//! The problems are made from the kinds of the wire, so a new kind is checked without an entry here.

use muster_proto::v1::{self, standby_gap::Obstacle, step_facts::Setting};
use muster_types::{
    endpoint::{ClosedPort, ClosedReason, Protocol},
    next_step::{CommandWord, StepAction, StepCommand},
    problem::Problem,
};

use super::NOW;
use crate::{app, flags};

/// No enum of the wire has a greater number.
const NUMBER_MAX: i32 = 255;

/// Returns a problem with a value in each field.
fn filled(kind: v1::ProblemKind) -> v1::Problem {
    let port = ClosedPort {
        protocol: Protocol::Tcp,
        port: 80,
        reason: ClosedReason::InUse,
    };
    v1::Problem {
        kind: kind.into(),
        subject_kind: v1::SubjectKind::Service.into(),
        subject_name: "shop_web".to_owned(),
        detail: "app:1".to_owned(),
        nodes: vec!["host2".to_owned(), "host3".to_owned()],
        node: "host2".to_owned(),
        port: Some((&port).into()),
        store: "nas".to_owned(),
        route: "shop.example.com".to_owned(),
        webhook: "ops".to_owned(),
        token: "ci".to_owned(),
        standby: Some(standby(Obstacle::Slow)),
        ..v1::Problem::default()
    }
}

fn standby(obstacle: Obstacle) -> v1::StandbyGap {
    v1::StandbyGap {
        primary: "host2".to_owned(),
        node: "host3".to_owned(),
        volume: "shop_db".to_owned(),
        obstacle: obstacle.into(),
        ..v1::StandbyGap::default()
    }
}

/// Returns the problem in each state that has other commands.
fn variants(kind: v1::ProblemKind) -> Vec<v1::Problem> {
    let changes: [fn(&mut v1::Problem); 7] = [
        |_| {},
        |problem| problem.set_subject_kind(v1::SubjectKind::Volume),
        |problem| problem.set_subject_kind(v1::SubjectKind::Cluster),
        |problem| problem.constrained = vec!["shop_db".to_owned()],
        |problem| problem.constrained = vec!["shop_db".to_owned(), "shop_web".to_owned()],
        |problem| problem.backup_at = Some(NOW.millis()),
        |problem| {
            problem.backup_at = Some(NOW.millis());
            problem.lacks_restore_command = true;
            problem.is_udp = true;
        },
    ];
    let mut problems = Vec::new();
    for change in changes {
        let mut problem = filled(kind);
        change(&mut problem);
        problems.push(problem);
    }
    for setting in (0..=NUMBER_MAX).flat_map(Setting::try_from) {
        let facts = v1::StepFacts {
            is_dispensable: true,
            has_data: false,
            lacks_earlier_version: true,
            is_after_update: true,
            unmet_setting: setting.into(),
            constraint: "node.labels.disk==ssd".to_owned(),
        };
        problems.push(v1::Problem {
            facts: Some(facts),
            ..filled(kind)
        });
    }
    for obstacle in (1..=NUMBER_MAX).flat_map(Obstacle::try_from) {
        problems.push(v1::Problem {
            standby: Some(standby(obstacle)),
            ..filled(kind)
        });
    }
    problems
}

fn all_problems(stack: Option<&str>) -> Vec<Problem> {
    let kinds = (0..=NUMBER_MAX).flat_map(v1::ProblemKind::try_from);
    let problems = kinds.flat_map(variants).map(|mut wire| {
        wire.stack = stack.map(str::to_owned);
        Problem::try_from(wire).expect("a problem")
    });
    problems.collect()
}

/// Returns what a user would type for a placeholder.
fn sample(placeholder: &str) -> &'static str {
    match placeholder {
        "SIZE" => "1g",
        "COUNT" | "CPUS" => "2",
        "TARGET" | "HTTP_PORT" | "HTTPS_PORT" => "8080",
        "PORT:TARGET" | "PORT:NEW_TARGET" => "8081:80",
        "CONSTRAINT" => "node.labels.disk==ssd",
        "KEY=VALUE" => "disk=ssd",
        "ROUTE" => "shop.example.com:80",
        "ZONE" => "example.com",
        "URL" => "https://logs.example.com",
        "ADDRESS" => "ops@example.com",
        "MAPPINGS" => "secure=https",
        "PROVIDER" => "desec",
        "ROLE" => "viewer",
        "SERVICE:PATH" => "db:/data",
        _ => "name",
    }
}

fn typed(command: &StepCommand) -> Vec<String> {
    let words = command.words.iter().map(|word| match word {
        CommandWord::Literal(word) => word.clone(),
        CommandWord::Placeholder(placeholder) => sample(placeholder).to_owned(),
    });
    words.collect()
}

#[test]
fn the_commands_of_all_problems_parse() {
    let mut commands = std::collections::BTreeSet::new();
    for problem in all_problems(None)
        .into_iter()
        .chain(all_problems(Some("shop")))
    {
        let next_step = problem.next_step();
        commands.extend(
            next_step
                .steps()
                .filter_map(|step| step.command())
                .map(typed),
        );
    }
    commands.retain(|words| words[0] == "muster");
    assert!(commands.len() > 70, "{commands:#?}");

    let mut parser = flags::alike(app::plain());
    let mut mistakes = Vec::new();
    for words in commands {
        if let Err(error) = parser.try_get_matches_from_mut(&words) {
            mistakes.push(format!("{}: {error}", words.join(" ")));
        }
    }
    assert!(mistakes.is_empty(), "\n{}", mistakes.join("\n"));
}

/// A restart changes no setting, so the next deployment does not undo it.
#[test]
fn no_step_changes_a_setting_of_a_stack_by_a_command() {
    let mut keys = 0;
    for problem in all_problems(Some("shop")) {
        for step in problem.next_step().steps() {
            keys += usize::from(matches!(step.action, StepAction::Edit { .. }));
            let arguments = step.command().map(StepCommand::arguments);
            if let Some(["muster", "service", "update", rest @ ..]) = arguments.as_deref() {
                assert_eq!(rest, ["--force", "shop_web"], "{problem}");
            }
        }
    }
    assert!(keys > 0);
}
