//! The live lines on a terminal while a command waits for a service.

use std::time::Duration;

use expect_test::{Expect, expect};
use muster_proto::v1::{self, TaskState};

use super::{super::progress::Progress, change, web};
use crate::{
    commands::service::wait_flags::Change,
    out::{Out, Screen},
    testing::{
        NOW,
        judged::TestJudge,
        objects::{failed, rollout, task},
        screen,
    },
    wait::{snapshot::Snapshot, watch::Verbosity},
};

struct WatchFixture {
    progress: Progress,
    out: Out,
    written: crate::out::CapturedOutput,
}

impl WatchFixture {
    fn new() -> Self {
        let (mut out, _, written) = Out::captured();
        out.screen = Screen::Terminal;
        Self {
            progress: Progress::new(Verbosity::Progress),
            out,
            written,
        }
    }

    fn at(&mut self, service: &v1::Service, tasks: &[v1::Task]) -> &mut Self {
        let seen = v1::WatchServiceResponse {
            service: Some(service.clone()),
            tasks: tasks.to_vec(),
            ..v1::WatchServiceResponse::default()
        };
        let response = TestJudge::new(change(Change::Spec)).response(&seen, Duration::ZERO);
        let snapshot = Snapshot::read(response).expect("it is whole");
        self.progress.show(&snapshot, 10, &mut self.out);
        self
    }

    fn shows(&mut self, expected: Expect) -> &mut Self {
        expected.assert_eq(&screen::after(&self.written.text()));
        self
    }

    fn ends(&mut self) -> &mut Self {
        self.progress.end(&mut self.out);
        self
    }
}

/// Snapshots that arrive faster than the screen is refreshed leave no lines behind.
#[test]
fn the_headline_and_the_bars_are_of_one_moment() {
    let web = web("--replicas 5");
    let all = |state| {
        (1..=5)
            .map(|slot| task(&web, slot, &format!("t{slot}"), state))
            .collect::<Vec<_>>()
    };
    let mut watched = WatchFixture::new();
    for _ in 0..20 {
        watched
            .at(&web, &all(TaskState::Preparing))
            .at(&web, &all(TaskState::Starting));
    }
    watched
        .at(&web, &all(TaskState::Running))
        .ends()
        .shows(expect![[r#"
        web: 5 of 5 running
           1 [==============================] running
           2 [==============================] running
           3 [==============================] running
           4 [==============================] running
           5 [==============================] running
    "#]]);
}

#[test]
fn a_task_that_starts_again_waits_no_more() {
    let web = web("");
    let failed = failed(&web, 1, "t1", "exit code 3");
    let mut next = task(&web, 1, "t2", TaskState::Ready);
    next.desired = v1::DesiredState::Ready.into();
    next.failures = 1;
    next.start_after = Some(NOW.millis());
    let mut started = next.clone();
    started.desired = v1::DesiredState::Running.into();
    started.status.as_mut().unwrap().state = TaskState::Starting.into();
    WatchFixture::new()
        .at(&web, &[failed.clone(), next])
        .shows(expect![[r#"
            web: 0 of 1 running, 1 waiting to restart
               1 [                              ] waiting to restart
            web.1 failed: exit code 3
        "#]])
        .at(&web, &[failed, started])
        .shows(expect![[r#"
            web: 0 of 1 running, 1 starting
               1 [======================>       ] starting
            web.1 failed: exit code 3
        "#]]);
}

/// The terminal shows `^C` at the cursor, and the note about the background operation follows.
#[test]
fn an_interruption_leaves_one_headline() {
    let web = web("");
    let mut watched = WatchFixture::new();
    watched.at(&web, &[task(&web, 1, "t1", TaskState::Preparing)]);
    watched.out.note_bytes(b"^C").unwrap();
    watched.ends().out.note("it goes on");
    watched.shows(expect![[r#"
        web: 0 of 1 running, 1 preparing
           1 [===============>              ] preparing
        it goes on
    "#]]);
}

#[test]
fn a_long_reason_is_shown_whole_and_once() {
    let web = web("--replicas 3");
    let why = "image app:1 cannot be pulled: pull access denied for app, repository does not exist or may require \
               'docker login'; check its name";
    let tasks: Vec<v1::Task> = (1..=2)
        .map(|slot| failed(&web, slot, &format!("t{slot}"), why))
        .collect();
    let mut watched = WatchFixture::new();
    watched.at(&web, &tasks).shows(expect![[r#"
        web: 0 of 3 running, 2 failed, 1 waiting
           1 [                              ] failed
           2 [                              ] failed
           3 [                              ] waiting
        web.1 and web.2 failed: image app:1 cannot be pulled: pull access denied for
        app, repository does not exist or may require 'docker login'; check its name
    "#]]);
    // The final report has the reason.
    watched.ends().shows(expect![[r#"
        web: 0 of 3 running, 2 failed, 1 waiting
           1 [                              ] failed
           2 [                              ] failed
           3 [                              ] waiting
    "#]]);
}

#[test]
fn notes_stand_above_what_is_live() {
    let web = web("--replicas 12");
    let mut watched = WatchFixture::new();
    watched.at(&web, &[task(&web, 1, "t1", TaskState::Running)]);
    watched.out.note("lost the connection");
    watched.shows(expect![[r#"
        lost the connection
        web: 1 of 12 running, 11 waiting
          [==>                           ]
    "#]]);
}

#[test]
fn an_update_says_what_runs_meanwhile() {
    let mut web = web("--replicas 2");
    let old = [
        task(&web, 1, "t1", TaskState::Running),
        task(&web, 2, "t2", TaskState::Running),
    ];
    web.template_version = 20;
    web.rollout = Some(rollout("updating", 20));
    let new = task(&web, 1, "t3", TaskState::Preparing);
    let both = [&old[..], std::slice::from_ref(&new)].concat();
    let mut watched = WatchFixture::new();
    watched.at(&web, &both).shows(expect![[r#"
        web: 0 of 2 updated; all 2 still run the old version; 1 preparing
           1 [===============>              ] preparing
           2 [                              ] waiting
    "#]]);
    let running = task(&web, 1, "t3", TaskState::Running);
    let second = task(&web, 2, "t2", TaskState::Running);
    let second = v1::Task {
        template_version: 10,
        ..second
    };
    watched.at(&web, &[running, second]).shows(expect![[r#"
        web: 1 of 2 updated; 1 still runs the old version
           1 [==============================] running
           2 [                              ] waiting
    "#]]);
}
