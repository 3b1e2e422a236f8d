//! Webhooks through the loss of a host, a change of leader, and the host's return.

use muster_lab::{hosts, require};
use muster_tests::{
    binary,
    daemon::Engine,
    laptop::{Laptop, NODES, PYTHON},
};

/// Appends each request to the file that its path names.
pub(crate) const SERVER: &str = r#"
import http.server, os, socketserver, threading
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        name, body = self.path.split("/")[1], self.rfile.read(int(self.headers["content-length"])).decode()
        if name == "hangs":
            threading.Event().wait()
        status = {"flaky": 200 if os.path.exists("repaired") else 500, "busy": 429}.get(name, 200)
        status = 400 if name == "short" and len(body) > 2000 else status
        with open(name if status == 200 else f"{name}.rejected", "a") as file:
            print(self.headers["title"], body.replace("\n", " "), file=file)
        self.send_response(status)
        if name == "busy":
            self.send_header("Retry-After", "600")
        self.end_headers()
socketserver.ThreadingTCPServer(("", 8000), Handler).serve_forever()
"#;

#[muster_lab::test(gate, lease = 15)]
fn a_problem_is_announced_once_and_its_end_too_whatever_other_webhooks_do() {
    require!(hosts::present().and_then(|()| require::command(&[PYTHON, "-V"])));
    let mut laptop = Laptop::new(binary(), &Engine::Sim, NODES);
    laptop.write("server.py", SERVER);
    let _server = laptop.spawn(NODES, &format!("{PYTHON} server.py 2>/dev/null"));
    for (name, format) in [
        ("hangs", "json"),
        ("flaky", "json"),
        ("json", "json"),
        ("slack", "slack"),
        ("ntfy", "ntfy"),
        ("alive", "heartbeat"),
    ] {
        let url = format!("http://{}:8000/{name}/hunter2", laptop.hosts.address(NODES));
        laptop.ok(&format!(
            "echo {url} | admin secret create {name} -; admin notify add {name} --url-secret \
             {name} --format {format} --delay 2s"
        ));
    }
    laptop.until("admin notify test slack");
    assert!(
        !laptop
            .fails("admin notify test flaky", "responds with 500")
            .contains("hunter2")
    );
    laptop.fails("admin secret rm json", "muster notify rm json");
    laptop.fails(
        "admin notify add x --url-secret https://hooks.test",
        "does not name a secret",
    );

    laptop.ok(
        "admin service create -d --name web --restart-condition none --env \
         'MUSTER_SIM_START_ERROR=<!channel>' app:1",
    );
    laptop.until(
        "grep '&lt;!channel&gt;' slack; grep '^Muster: .* service web' ntfy; grep 'webhook \
         flaky.*500' json; touch repaired",
    );
    laptop.until("grep 'service web' flaky; grep 'webhook hangs.*within 10s' json");
    // An election between a post and its record repeats the message, so only the planned one is judged.
    laptop.until("admin notify ls --format '{{.Name}} {{.Open}}' | grep '^json [2-9]'");
    let messages = r#"grep -oP '/service/web","status":"\K\w+' json"#;
    let before = laptop.ok(messages);
    let leader = laptop.cluster.leader();
    laptop.cluster[leader].kill();
    laptop.until("grep '\"firing\",\"kind\":\"node-down' json; rm alive");
    laptop.cluster[leader].restart();
    laptop.until("admin service rm web || admin service ls --quiet | wc -l | grep -x 0");
    laptop.until(
        "grep '\"resolved\",\"kind\":\"node-down' json; grep 'Resolved: service web' json; test \
         -s alive",
    );
    let all = laptop.ok(messages);
    assert_eq!(all.trim_end_matches("\nresolved"), before);
    assert!(!before.contains("resolved"), "{all}");
}

pub(crate) fn add_webhook(laptop: &Laptop, name: &str, flags: &str) {
    let url = format!("http://{}:8000/{name}", laptop.hosts.address(NODES));
    laptop.ok(&format!(
        "echo {url} | admin secret create {name} -; admin notify add {name} --url-secret \
     {name} {flags}"
    ));
}

#[muster_lab::test(gate)]
fn a_receiver_gets_what_it_can_take_and_a_muted_one_gets_it_later() {
    require!(hosts::present().and_then(|()| require::command(&[PYTHON, "-V"])));
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    laptop.write("server.py", SERVER);
    let _server = laptop.spawn(NODES, &format!("{PYTHON} server.py 2>/dev/null"));
    for (name, format) in [
        ("short", "slack"),
        ("busy", "ntfy"),
        ("discord", "discord"),
        ("teams", "teams"),
    ] {
        add_webhook(&laptop, name, &format!("--format {format} --delay 1s"));
    }
    laptop.until("admin notify test teams | grep 'cannot be confirmed'; grep AdaptiveCard teams");
    laptop.fails("admin notify mute --for 31d short", "up to 30d");
    laptop.ok(
        "admin notify mute short; admin cluster update --name prod; admin token create ci --role viewer --expires 50m
        for n in {1..14}; do admin service create -d --name web$n --constraint node.labels.a==b app:1; done",
    );
    laptop.until("admin notify ls --format '{{.Name}} {{.Open}}' | grep -x 'discord 16'");
    laptop.ok(
        "grep 'token ci is valid only' discord; test ! -e short -a ! -e short.rejected; admin \
     notify unmute short",
    );
    laptop.until("admin notify ls --format '{{.Name}} {{.Open}}' | grep -x 'short 16'");
    laptop.ok("grep 'Muster: prod: .* more; see' short; admin notify ls | grep '429.*after 10m'");
    assert_eq!(
        laptop.ok("grep -hc . short short.rejected busy.rejected"),
        "1\n1\n1"
    );
}

#[muster_lab::test(full(embedded), lease = 15, minutes = 10)]
fn a_lost_host_is_one_message_that_begins_with_its_effect() {
    require!(muster_tests::busybox::present());
    let mut laptop = Laptop::new(binary(), &Engine::Embedded, NODES);
    laptop.load_busybox(&["app:1"]);
    laptop.write("server.py", SERVER);
    let _server = laptop.spawn(NODES, &format!("{PYTHON} server.py 2>/dev/null"));
    let node = laptop.cluster[2].node_id();
    laptop.write(
        "blog.yml",
        &format!(
            "services:
  web:
    image: app:1
    volumes: [data:/data]
    deploy: {{placement: {{constraints: [node.id=={node}]}}}}
    x-muster: {{routes: [blog.example.test:80]}}
volumes: {{data: {{}}}}"
        ),
    );
    laptop.ok(
        "admin stack deploy -c blog.yml blog; admin cluster update --name prod --access-host \
     muster.example.test --backups optional",
    );
    for (name, flags) in [
        ("ops", ""),
        ("blog", "--stack blog"),
        ("shop", "--stack shop"),
    ] {
        add_webhook(&laptop, name, &format!("--format ntfy {flags}"));
    }
    laptop.while_powered_off(2, |laptop| {
        laptop.until(
            "(admin status || true) | grep '^blog.example.test is offline, because .* is down$'",
        );
        laptop.until("test -s ops -a -s blog");
    });
    laptop.until("admin status");
    // The end is posted only after minutes, in which the host could fail again.
    for (name, problems) in [("ops", 4), ("blog", 3)] {
        laptop.until(&format!(
            "admin notify ls --format '{{{{.Name}}}} {{{{.Open}}}}' | grep -x '{name} {problems}'"
        ));
        let messages = laptop.ok(&format!("test ! -e shop; cat {name}"));
        let [begun] = messages.lines().collect::<Vec<_>>()[..] else {
            panic!("not one message: {messages}")
        };
        assert!(begun.starts_with("Muster: prod: blog.example.test is offline, because "));
        assert!(begun.contains("https://muster.example.test/nodes/") && !begun.contains("restore"));
    }
}
