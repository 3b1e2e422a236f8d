//! The lines per second that a sink takes from one node, and the daemon's memory while the sink is down.

use std::time::Instant;

use muster_tests::{
    daemon::Engine,
    laptop::{Laptop, PYTHON},
};

/// Counts the lines that it gets by HTTP at port 8000, and by syslog at port 514.
const SERVER: &str = r#"
import http.server, socketserver, threading
lines = [0]
class Http(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        lines[0] += self.rfile.read(int(self.headers["content-length"])).count(b"~")
        self.do_GET()
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"%d" % lines[0])
class Syslog(socketserver.StreamRequestHandler):
    def handle(self):
        lines[0] += self.rfile.read().count(b"~")
threading.Thread(target=socketserver.TCPServer(("", 514), Syslog).serve_forever).start()
socketserver.TCPServer(("", 8000), Http).serve_forever()
"#;

const LINES: u32 = 500_000;
/// Their lines are twice as many as the buffer holds.
const ROUNDS_WHILE_DOWN: u32 = 4;

pub(crate) fn run(binary: &str) {
    let laptop = Laptop::with_nodes(binary, &Engine::Embedded, 1, 1);
    laptop.load_busybox(&["bench:1"]);
    laptop.write("server.py", SERVER);
    let server = laptop.spawn(1, &format!("{PYTHON} server.py 2>/dev/null"));
    let sink = laptop.hosts.address(1);
    laptop.ok("admin service create -q --name web --log-driver local --log-opt max-size=1g bench:1 sleep 9999");
    let write = |last: &str| {
        laptop.ok(&format!(
            "admin exec web sh -c '(yes {:x<98}~ | head -n {LINES}; echo {last}) >/proc/1/fd/1'",
            ""
        ));
    };
    let rate = |began: Instant| f64::from(LINES) / began.elapsed().as_secs_f64();
    write("");
    let began = Instant::now();
    laptop.ok("admin service logs --raw web >/dev/null");
    let of_command = rate(began);
    println!("{LINES} lines of 100 bytes; service logs: {of_command:.0} lines/s");
    for (round, (scheme, port)) in (1..).zip([("http", 8000), ("syslog+tcp", 514)]) {
        laptop.until(&format!(
            "admin cluster update --log-sink {scheme}://{sink}:{port}"
        ));
        let began = Instant::now();
        write("");
        laptop.until(&format!("[ $(curl -s {sink}:8000) = {} ]", round * LINES));
        println!(
            "{scheme}: {:.0} lines/s, {:.2} of service logs",
            rate(began),
            rate(began) / of_command
        );
    }
    drop(server);
    for round in 1..=ROUNDS_WHILE_DOWN {
        write(&format!("end{round}"));
        laptop.until(&format!(
            "cd $DATA0/agent/log-sink; grep -q end{round} $(ls -v | tail -1)"
        ));
        let sizes = "echo $(grep RssAnon /proc/$PID0/status), buffer: $(du -sh $DATA0/agent/log-sink | cut -f1)";
        println!("sink down, {} lines: {}", round * LINES, laptop.ok(sizes));
    }
    println!("{}", laptop.fails("admin status", "full buffer"));
}
