//! Health as clients see it: a route that responds with errors, and published ports at which nothing listens.

use muster_lab::require;
use muster_tests::{
    binary, busybox, engine,
    laptop::{Background, Laptop, NODES, PYTHON},
    next_steps,
};

use crate::notifications::{SERVER, add_webhook};

/// Responds to `/cgi-bin/order?STATUS` with that status, and without a query with the one in `$STATUS`.
const SHOP: &str = r#"mkdir /tmp/cgi-bin
cat >/tmp/cgi-bin/order <<END
#!/bin/sh
printf 'Status: %s Done\r\n\r\n' \${QUERY_STRING:-$STATUS}
END
chmod +x /tmp/cgi-bin/order
exec serve
"#;

/// Returns a script that requests the URL twice a second, from two nodes in turn.
fn client(url: &str) -> String {
    format!(
        "for _ in $(seq 300); do for host in $HOST0 $HOST1; do
            curl -skm 5 --connect-to ::$host: {url} >/dev/null || true; sleep 0.5
        done; done"
    )
}

const SHOP_TASK: &str = "admin service ps -q shop";

/// A site that an earlier release has started, with a visitor and a record of all problems during the upgrade.
pub(crate) struct UpgradedSite {
    task: String,
    visitor: Background,
    recorder: Background,
}

impl UpgradedSite {
    pub(crate) fn start(laptop: &Laptop) -> Self {
        laptop.write("shop.sh", SHOP);
        laptop.ok(
            r#"admin service create -q --name shop --route shop.test:80,tls=off -p 8080:80 --update-monitor 1ms \
                -e STATUS=200 app:1 sh -c "$(cat shop.sh)""#,
        );
        laptop.until("curl -fsm 5 -H Host:shop.test http://$HOST1/cgi-bin/order");
        let record = "for _ in $(seq 300); do admin status --format '{{.Kind}}' >>kinds || true; sleep 1; done";
        Self {
            task: laptop.ok(SHOP_TASK),
            visitor: laptop.spawn(NODES, &client("http://shop.test/cgi-bin/order")),
            recorder: laptop.spawn(NODES, record),
        }
    }

    /// Checks that the upgrade has raised no false problem, and that the task from before it is watched now.
    pub(crate) fn assert_watched(self, laptop: &Laptop) {
        drop(self.visitor);
        drop(self.recorder);
        let kinds = laptop.ok("sort -u kinds");
        assert!(!kinds.is_empty(), "the recorder has seen no problem at all");
        for kind in [
            "route-failing",
            "port-refused",
            "node-cloned",
            "node-degraded",
            "disk-failed",
            "clock-",
            "session-rejected",
        ] {
            assert!(!kinds.contains(kind), "{kinds}");
        }

        laptop.ok("admin service update -d --publish-rm 80 --publish-add 8081:81 shop");
        let _customer = laptop.spawn(NODES, &client("'http://shop.test/cgi-bin/order?500'"));
        for kind in ["port-refused", "route-failing"] {
            laptop.until(&format!(
                "(admin status --format '{{{{.Kind}}}} {{{{.Subject}}}}' || true) | grep -x '{kind} shop'"
            ));
        }
        assert_eq!(laptop.ok(SHOP_TASK), self.task);
    }
}

#[muster_lab::test(full(embedded))]
fn a_release_that_fails_every_request_is_a_problem_and_a_probe_is_none() {
    require!(busybox::present().and_then(|()| require::command(&[PYTHON, "-V"])));
    let laptop = Laptop::new(binary(), &engine::real(), 1);
    laptop.load_busybox(&["app:1"]);
    laptop.write("server.py", SERVER);
    laptop.write("shop.sh", SHOP);
    let _server = laptop.spawn(NODES, &format!("{PYTHON} server.py 2>/dev/null"));
    add_webhook(&laptop, "ops", "--format json --delay 1s");
    laptop.ok(
        r#"for name in blog shop; do
            admin service create -q --name $name --route $name.test:80 --health-http 80 -e STATUS=200 \
                app:1 sh -c "$(cat shop.sh)"
        done"#,
    );
    let _visitor = laptop.spawn(2, &client("https://blog.test/cgi-bin/order"));
    let _probes =
        [(); 3].map(|()| laptop.spawn(NODES, &client("'https://blog.test/cgi-bin/order?500'")));
    laptop.until("admin route ls --format '{{.Host}} {{.Errors}}' | grep 'blog.test.* [1-9]'");
    laptop.ok("admin service update -q --env-add STATUS=500 shop");
    let _customer = laptop.spawn(NODES, &client("https://shop.test/cgi-bin/order"));

    let problem = next_steps::problem(&laptop.cluster, "route-failing");
    assert_eq!(problem.field("Impaired"), "shop.test");
    laptop.until("grep 'shop.test is failing, because service shop responds with errors' ops");
    laptop.until(
        r#"curl -fsS --unix-socket $(dirname $SOCKET0)/docker.sock http://localhost/metrics >metrics
        grep 'muster_site_troubled{site="shop.test",state="failing"} 1' metrics"#,
    );
    problem.follow("undo the update");
    laptop.until("admin status; grep 'Resolved: service shop' ops");
    assert!(!laptop.ok("cat ops").contains("blog.test"));
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_release_that_listens_at_another_port_is_rolled_back_or_reported() {
    require!(busybox::present());
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.load_busybox(&["app:1"]);
    let create = "admin service create -q --init --update-monitor 1s";
    let listen_elsewhere = "admin service update -q --args 'httpd -f -p 81'";
    for (mode, port) in [("ingress", 8080), ("host", 8081)] {
        laptop.ok(&format!(
            "{create} --name {mode} --update-progress-deadline 12s \
             -p mode={mode},published={port},target=80 app:1 serve"
        ));
        laptop.fails(&format!("{listen_elsewhere} {mode}"), "roll");
        laptop.until(&format!("curl -fsm 5 http://$HOST0:{port}/"));
    }

    // The user moves the published port, so the tasks before prove nothing about it.
    laptop.ok(&format!(
        "{create} --name moved -p 8082:80 app:1 serve
        {listen_elsewhere} --publish-rm 80 --publish-add 8083:82 moved"
    ));
    let problem = next_steps::problem(&laptop.cluster, "port-refused");
    let reason = problem.field("Reason");
    assert!(
        reason.contains("nothing listens at port 82, only at") && reason.contains(":81"),
        "{reason}"
    );
    laptop.until("(admin cluster check || true) | grep 'moved fails already'");
    problem.follow("undo the update");
    laptop.until("curl -fsm 5 http://$HOST0:8082/");
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_first_deployment_succeeds_only_when_its_server_listens() {
    require!(busybox::present());
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.load_busybox(&["app:1"]);
    for (stack, command, port) in [
        ("slow", "sleep 15; exec serve", 8080),
        ("wrong", "exec httpd -f -p 81", 8081),
    ] {
        laptop.write(
            &format!("{stack}.yml"),
            &format!(
                "services:
  web: {{image: 'app:1', init: true, command: [sh, -c, '{command}'], ports: ['{port}:80']}}"
            ),
        );
    }

    laptop.ok("admin stack deploy -c slow.yml slow; curl -fsm 20 http://$HOST0:8080/");

    let said = laptop.fails(
        "admin stack deploy -c wrong.yml wrong",
        "service wrong_web has not listened at a published port",
    );
    assert!(
        said.contains("nothing listens at port 80, only at"),
        "{said}"
    );
    assert!(!said.contains("is deployed"), "{said}");
}
