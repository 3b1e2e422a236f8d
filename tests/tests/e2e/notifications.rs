//! Webhooks through the loss of a host, a change of leader, and the host's return.

use muster_lab::{hosts, require};
use muster_tests::{
    binary,
    daemon::Engine,
    laptop::{Laptop, NODES, PYTHON},
};

/// Appends each request to the file that its path names.
const SERVER: &str = r#"
import http.server, os, socketserver, threading
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        name, body = self.path.split("/")[1], self.rfile.read(int(self.headers["content-length"])).decode()
        if name == "hangs":
            threading.Event().wait()
        works = name != "flaky" or os.path.exists("repaired")
        with open(name if works else os.devnull, "a") as file:
            print(self.headers["title"], body.replace("\n", " "), file=file)
        self.send_response(200 if works else 500)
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
        "grep '&lt;!channel&gt;' slack; grep 'new problem.* service web' ntfy; grep 'webhook \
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
