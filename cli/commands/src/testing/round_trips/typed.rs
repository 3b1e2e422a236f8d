//! Command lines of users who know docker, mistype a flag or copy it from a chat. Each message leads
//! to the right command.

use expect_test::expect;

use super::{
    super::{
        FakeEnvironment, NoStandaloneCommands,
        fake::{DaemonState, run, run_within},
    },
    shown, world,
};

/// Returns the tip for a rejected line.
fn tip(line: &str) -> String {
    let ran = run(world(), line);
    assert_eq!(
        (ran.code, ran.stdout.as_str()),
        (2, ""),
        "{line}: {}",
        ran.stderr
    );
    let tips = ran
        .stderr
        .lines()
        .filter_map(|line| line.trim().strip_prefix("tip: "));
    tips.collect::<Vec<_>>().join(" / ")
}

#[test]
fn a_tip_names_the_equivalent_of_dockers_command_or_flag() {
    for (line, expected) in [
        ("swarm init", "use `muster init`"),
        ("swarm join-token worker", "use `muster join-token`"),
        ("swarm ca --rotate", "use `muster ca`"),
        ("ca --rotate", "use `muster ca rotate`"),
        (
            "compose watch",
            "muster has Compose's up, down, ps, logs, exec, run, restart, stop, start and cp, and \
             `muster stack` has the others",
        ),
        ("compose pull", "use `muster up --pull always`"),
        (
            "stack up -c compose.yml shop",
            "use `muster up` for a project of Docker Compose, or `muster stack deploy` for a stack \
             of Swarm",
        ),
        ("service update --env A=1 web", "use `--env-add`"),
        ("service update --publish 80:80 web", "use `--publish-add`"),
        ("service update --label a=b web", "use `--label-add`"),
        (
            "service update --mount type=tmpfs,target=/a web",
            "use `--mount-add`",
        ),
        (
            "service update --constraint node.role==worker web",
            "use `--constraint-add`",
        ),
        ("service update --volume /a:/b web", "use `--mount-add`"),
        ("service create --cpus 1 a", "use `--limit-cpu`"),
        ("service create -m 64m a", "use `--limit-memory`"),
        (
            "init --task-history-limit 2",
            "use `muster cluster update --task-history-limit`",
        ),
        (
            "init --default-addr-pool 10.0.0.0/8",
            "use `muster cluster update --address-pool`",
        ),
        (
            "network connect --ip 10.64.0.9 app shell",
            "managers choose the addresses; use `--alias` to give the container a name",
        ),
        (
            "network disconnect --force app shell",
            "muster does that by itself; leave it out",
        ),
        (
            "network create --ipv6 app",
            "a network has one IPv4 subnet; leave it out",
        ),
        (
            "network create --ingress app",
            "published ports are open on every node without a network for them; leave it out",
        ),
        ("service create --net app a", "use `--network`"),
        ("service update --network app web", "use `--network-add`"),
        ("service update --secret key web", "use `--secret-add`"),
        (
            "secret create --driver vault key -",
            "muster has no equivalent yet; leave it out",
        ),
        (
            "service update --add-host db:10.0.0.5 web",
            "use `--host-add`",
        ),
    ] {
        assert_eq!(tip(line), expected, "{line}");
    }
}

#[test]
fn clap_suggests_similar_names() {
    assert!(tip("servce ls").contains("'service'"));
    assert!(tip("service logs --folow web").contains("'--follow'"));
}

#[test]
fn a_flag_with_wrong_dashes_is_rejected_and_its_value_is_not_shown() {
    for (line, expected) in [
        ("service create -env=A=hunter2 a", "write --env"),
        ("service create -detach a", "write --detach"),
        ("service create -hostname b a", "write --hostname"),
        ("service create -replicas 2 a", "unexpected argument '-r'"),
        ("service create '\u{2013}-env' A=hunter2 a", "invalid image"),
        ("service rm '\u{2013}f' web", "begin a flag with -"),
        (
            "service update '\u{2013}-env' A=hunter2 web",
            "begin a flag with -",
        ),
        ("join '\u{2014}token' hunter2 host1", "\u{2014}token"),
        ("registry login '\u{2013}p' hunter2", "begin a flag with -"),
        ("registry login -password hunter2:x", "write --password"),
    ] {
        let ran = run(world(), line);
        assert!(
            ran.code == 2 && ran.stderr.contains(expected) && !ran.stderr.contains("hunter2"),
            "{line}: {}",
            ran.stderr
        );
        assert_eq!(
            (ran.world.created.len(), ran.world.updated.len()),
            (0, 0),
            "{line}"
        );
    }
}

#[test]
fn values_and_the_words_after_the_image_may_have_any_dashes() {
    for line in [
        "service update -d --args -force web",
        "service create -d --name web a:1 -env '\u{2013}x'",
    ] {
        let ran = run(world(), line);
        assert_eq!(ran.code, 0, "{line}: {}", ran.stderr);
    }
}

#[test]
fn flags_after_the_image_go_to_the_container_with_a_warning() {
    let ran = run(
        world(),
        "service create -d --name web a:1 --replicas 2 --name=x --verbose -p 80",
    );
    expect![[r#"
        sweb000000000000000000000
        stderr: warning: --replicas and --name come after the image, so the command in the container gets them; write them before the image if muster is meant, or `--` before the image if not
        stderr: warning: the image has no tag
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    let args = |ran: super::super::fake::CommandResult| {
        ran.world.created[0]
            .task
            .clone()
            .unwrap()
            .container
            .unwrap()
            .args
    };
    assert_eq!(
        args(ran),
        ["--replicas", "2", "--name=x", "--verbose", "-p", "80"]
    );
    for line in [
        "service create -d --name web -- a:1 --name x",
        "service create -d --name web a:1 --verbose -p 80",
    ] {
        let ran = run(world(), line);
        assert!(
            ran.code == 0 && !ran.stderr.contains("after the image"),
            "{line}: {}",
            ran.stderr
        );
        assert_eq!(args(ran).len(), if line.contains("-- a") { 2 } else { 3 });
    }
}

/// The environment names a daemon, as in the README.
#[test]
fn a_group_without_a_command_shows_its_help() {
    let environment =
        FakeEnvironment::default().variable("MUSTER_HOST", "unix:///nowhere/muster.sock");
    let printed = |line: &str| {
        let (mut out, stdout, stderr) = crate::out::Out::captured();
        let args = std::iter::once("muster")
            .chain(line.split_whitespace())
            .map(Into::into);
        let code = crate::run(args, &mut out, &environment, &NoStandaloneCommands);
        (code, stdout.text(), stderr.text())
    };
    for group in ["", "service", "node", "-H /s", "-H /s service"] {
        let (code, shown, said) = printed(group);
        assert!(
            code == 2 && shown.is_empty() && said.to_lowercase().contains("commands:\n"),
            "{group}: {said}"
        );
        assert!(!said.contains("guard"), "{group}: {said}");
    }
    let (code, _, said) = printed("service ls");
    assert!(
        code == 1 && said.contains("unix:///nowhere/muster.sock"),
        "{said}"
    );
    assert!(
        run_within(&environment, world(), "service ls").code == 0,
        "the flag comes first"
    );
}

#[test]
fn a_rejection_names_the_value_once() {
    for line in [
        "service create --limit-memory zz9,5q a",
        "service create --update-delay zz9 a",
        "service create --constraint zz9q a",
        "service create --entrypoint zz9q' a",
        "service create --env =zz9q a",
        "service create --mount zz9q a",
        "service ls --filter zz9q",
        "service ls --format zz9q",
        "service logs --since zz9q web",
        "service logs --since -5zz9 web",
        "join-token worker --ttl zz9q",
        "join --token zz9q host1",
        "node update --label-add =zz9q self",
    ] {
        let words = crate::spec::words::split(line)
            .unwrap_or_else(|_| line.split(' ').map(str::to_owned).collect());
        let (mut out, _, stderr) = crate::out::Out::captured();
        let args = std::iter::once("muster".to_owned())
            .chain(words)
            .map(Into::into);
        let code = crate::run(
            args,
            &mut out,
            &FakeEnvironment::default(),
            &NoStandaloneCommands,
        );
        let said = stderr.text();
        assert!(
            code == 2 && said.starts_with("error: invalid value '"),
            "{line}: {said}"
        );
        assert_eq!(said.matches("zz9").count(), 1, "{line}: {said}");
    }
}

#[test]
fn typed_words_move_no_cursor() {
    let (mut out, _, stderr) = crate::out::Out::captured();
    for word in ["\u{1b}[2J", "--\u{1b}[2J", "-\u{1b}", "\u{2013}\u{1b}[2J"] {
        let args = ["muster", "service", word].map(Into::into);
        assert_eq!(
            crate::run(
                args,
                &mut out,
                &FakeEnvironment::default(),
                &NoStandaloneCommands
            ),
            2
        );
    }
    assert!(!stderr.text().contains('\u{1b}'), "{:?}", stderr.text());
}

/// This happens after `muster recover`, and while the node's role changes.
#[test]
fn a_manager_that_is_about_to_follow_another_is_waited_for() {
    let ran = run(
        DaemonState {
            replaced_left: 3,
            ..world()
        },
        "cluster inspect --format '{{.Nodes}}'",
    );
    assert_eq!(
        (shown(&ran).as_str(), ran.world.replaced_left),
        ("1\nexit code 0\n", 0)
    );
}
