//! The log sink, through outages of the sink and of the node.

use muster_lab::require;
use muster_tests::{
    binary, busybox, engine,
    laptop::{Laptop, PYTHON},
    next_steps,
};

/// Appends each message to a file with the name of its service.
const SERVER: &str = r#"
import http.server, json, os, socketserver, threading
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        if os.path.exists("hangs"):
            threading.Event().wait()
        status = 400 if b"poison" in body or os.path.exists("rejects") else 204
        status = status if self.headers["authorization"] == "Bearer hunter2=" else 401
        for record in map(json.loads, body.splitlines() if status == 204 else []):
            with open(record["service"] + ".log", "a") as file:
                print(record["message"], file=file)
        self.send_response(status)
        self.end_headers()
socketserver.ThreadingTCPServer(("", 8000), Handler).serve_forever()
"#;

/// Serves HTTPS and syslog over TLS, and appends what it gets to a file for each.
const TLS_SERVER: &str = r#"
import base64, http.server, socketserver, ssl, threading
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("sink.crt", "sink.key")
def keep(name, data):
    with open(name, "ab") as file:
        file.write(data)
class Server(socketserver.ThreadingTCPServer):
    def finish_request(self, request, address):
        with tls.wrap_socket(request, server_side=True) as stream:
            super().finish_request(stream, address)
class Https(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        is_known = self.headers["authorization"] == "Basic " + base64.b64encode(b"ops:p@ss").decode()
        if is_known:
            keep("https.log", body)
        self.send_response(204 if is_known else 401)
        self.end_headers()
class Syslog(socketserver.StreamRequestHandler):
    def handle(self):
        keep("syslog.log", self.rfile.read())
threading.Thread(target=Server(("", 8443), Https).serve_forever).start()
syslog = Server(("", 6514), Syslog)
keep("listens", b"")
syslog.serve_forever()
"#;

const RSYSLOG: &str = r#"
module(load="imtcp")
module(load="imudp")
input(type="imtcp" port="514")
input(type="imudp" port="514")
template(name="fields" type="string" string="%inputname% %syslogseverity-text% %app-name% %procid% %msg%\n")
action(type="omfile" file="/dev/stdout" template="fields")
"#;

const CREATE: &str =
    "admin service create -q --stop-grace-period 1s --constraint node.role==worker";

fn start() -> Laptop {
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 2, 1);
    laptop.load_busybox(&["app:1"]);
    laptop
}

/// Returns the command that writes the script's output to the log of the service `web`.
fn say(script: &str) -> String {
    format!("admin exec web sh -c '({script}) >/proc/1/fd/1 2>/proc/1/fd/2'")
}

#[muster_lab::test(full(embedded), release(docker), minutes = 10)]
fn each_line_reaches_an_http_sink_or_is_counted() {
    require!(busybox::present());
    let mut laptop = start();
    laptop.write("server.py", SERVER);
    let _server = laptop.spawn(2, &format!("{PYTHON} server.py 2>/dev/null"));
    let set = "admin cluster update --log-sink";
    let sink = laptop.hosts.address(2);
    laptop.ok(&format!(
        "{CREATE} --name web --log-driver json-file --log-opt max-size=1m app:1 sleep 999"
    ));
    laptop.ok(&say("echo earlier"));
    laptop.until(&format!(
        "curl -s {sink}:8000; admin service logs web | grep earlier"
    ));
    laptop.fails(&format!("{set} {sink}:8000"), "not valid");
    laptop.fails(
        &format!("{set} http://:hunter2=@{sink}:8000"),
        "secret:NAME",
    );
    laptop.fails(&format!("{set} secret:url"), "no secret");
    laptop.fails(&format!("{set} http://{sink}:8000"), "401");
    laptop.fails(&format!("{set} none"), "--yes");
    laptop.ok(&say("seq 1000"));
    laptop.ok(&format!(
        "echo http://:hunter2=@{sink}:8000 | admin secret create url -; {set} secret:url"
    ));
    laptop.fails("admin secret rm url", "--log-sink none");
    laptop.until("seq 1000 | cmp - web.log; admin status");

    // The container is gone, and the daemon has restarted, before the sink takes a line.
    laptop.ok(&format!("touch rejects; {}", say("seq 1001 2000")));
    laptop.until(
        "(admin status || true) | grep 'cannot send logs to the sink: it responds with 400'",
    );
    laptop.ok(&format!(
        "mv rejects hangs; {CREATE} --name job --mode replicated-job app:1 seq 9999"
    ));
    laptop.ok("admin service rm job");
    laptop.cluster[1].stop();
    laptop.cluster[1].restart();
    laptop
        .until("(admin status || true) | grep 'cannot send logs to the sink: it does not respond'");
    next_steps::problem(&laptop.cluster, "log-sink-failed")
        .follow_with("fix that", || drop(laptop.ok("rm hangs")));
    laptop.until("seq 2000 | cmp - web.log; seq 9999 | cmp - job.log; admin status");

    laptop.ok(&say("seq 2001 3000"));
    laptop.cluster[1].kill();
    laptop.cluster[1].restart();
    laptop.until("sort -nu web.log | cmp - <(seq 3000)");
    laptop.until(&say("echo before; echo poison; echo after"));
    laptop.until(
        "grep before web.log; grep after web.log; (admin status || true) | grep ' 1 line rejected'",
    );

    laptop.ok(&format!(
        "mkdir signals; {CREATE} --name flood --log-driver json-file --log-opt max-size=10k --log-opt max-file=2 \
         --mount type=bind,src=$PWD/signals,dst=/s app:1 \
         sh -c 'echo first; until [ -e /s/go ]; do sleep 1; done; seq 50000; touch /s/done; sleep 999'"
    ));
    laptop.until("grep first flood.log");
    laptop.cluster[1].stop();
    laptop.until("touch signals/go; ls signals/done");
    laptop.cluster[1].restart();
    laptop.until("grep 50000 flood.log; (admin status || true) | grep '1 line rejected.* rotated'");
    laptop.ok(&format!(
        "{set} none --backups optional; admin secret rm url"
    ));
    laptop.until("admin status; [ ! -e $DATA1/agent/log-sink ]");
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_node_that_missed_the_setting_sends_the_log_of_a_removed_service() {
    require!(busybox::present());
    let mut laptop = start();
    laptop.write("server.py", SERVER);
    let _server = laptop.spawn(2, &format!("{PYTHON} server.py 2>/dev/null"));
    let sink = laptop.hosts.address(2);
    laptop.ok(
        "mkdir signals; admin service create -q --stop-grace-period 10m --constraint node.role==worker \
         --name late --mount type=bind,src=$PWD/signals,dst=/s app:1 sh -c \
         'trap \"touch /s/stops\" TERM; touch /s/runs; until [ -e /s/go ]; do sleep 1; done; seq 9999; touch /s/done'",
    );
    // The next daemon finds the order to remove the container on its disk, before it has a session.
    laptop.until("ls signals/runs");
    laptop.ok("admin service rm late");
    laptop.until("ls signals/stops");
    laptop.cluster[1].stop();
    laptop.until("admin node ls | grep -i down");
    laptop.ok(&format!(
        "echo http://:hunter2=@{sink}:8000 | admin secret create url -; admin cluster update --log-sink secret:url"
    ));
    laptop.until("touch signals/go; ls signals/done");
    laptop.cluster[1].restart();
    laptop.until("seq 9999 | cmp - late.log");
}

#[muster_lab::test(full(embedded))]
fn rsyslog_reads_the_lines_also_after_its_restart() {
    require!(busybox::present().and_then(|()| require::command(&["rsyslogd", "-v"])));
    let laptop = start();
    laptop.write("rsyslog.conf", RSYSLOG);
    let serve = || laptop.spawn(2, "rsyslogd -n -i NONE -f $PWD/rsyslog.conf >>received");
    let set = |scheme: &str| {
        format!(
            "admin cluster update --log-sink {scheme}://{}",
            laptop.hosts.address(2)
        )
    };
    laptop.ok(&format!("{CREATE} --name web app:1 sleep 999"));
    laptop.fails(&set("syslog+udp"), "refused");
    laptop.ok("admin cluster update --log-sink none --yes");
    let server = serve();
    laptop.until(&format!(
        "{} 2>&1 | grep 'UDP cannot be confirmed'",
        set("syslog+udp")
    ));
    laptop.ok(&say("echo \"<1>größe\" >&2"));
    laptop.until("grep -x 'imudp err web web.1 <1>größe' received");
    laptop.ok(&set("syslog+tcp"));
    drop(server);
    laptop.ok(&say("seq 20000"));
    laptop.until("(admin status || true) | grep refused");
    let _server = serve();
    laptop.until("sed -n 's/^imtcp info web web.1 //p' received | sort -n | cmp - <(seq 20000); admin status");
}

#[muster_lab::test(full(embedded))]
fn a_tls_sink_gets_lines_only_with_a_trusted_certificate() {
    require!(busybox::present().and_then(|()| require::command(&["openssl", "version"])));
    let mut laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.load_busybox(&["app:1"]);
    let set = "admin cluster update --log-sink";
    let sink = laptop.hosts.address(1);
    laptop.ok(&format!(
        r#"make="openssl req -x509 -newkey rsa:2048 -nodes"
        for ca in ca trusted; do $make -subj /CN=$ca -keyout $ca.key -out $ca.crt; done
        $make -subj /CN=sink -keyout sink.key -out sink.crt -CA ca.crt -CAkey ca.key \
            -addext subjectAltName=IP:{sink} -addext basicConstraints=CA:FALSE
        printf '#!/bin/sh\nexec env SSL_CERT_FILE=%s %s "$@"\n' $PWD/trusted.crt $(readlink muster) >trusting
        chmod +x trusting
        echo https://ops:p%40ss@{sink}:8443 | admin secret create right -
        echo https://ops:other@{sink}:8443 | admin secret create wrong -"#
    ));
    let trusting = laptop.home().join("trusting");
    laptop.cluster[0].stop();
    laptop.cluster[0].install(&trusting);
    laptop.cluster[0].restart();
    laptop.cluster[0].install(std::path::Path::new(binary()));
    laptop.write("server.py", TLS_SERVER);
    let _server = laptop.spawn(1, &format!("{PYTHON} server.py 2>/dev/null"));
    laptop.until("ls listens; admin status");
    laptop.ok("admin service create -q --stop-grace-period 1s --name web app:1 sleep 999");
    let syslog = format!("syslog+tls://{sink}");
    let sinks = [(syslog.as_str(), "syslog"), ("secret:right", "https")];
    for (url, name) in sinks {
        laptop.fails(&format!("{set} {url}"), "certificate");
        laptop.ok(&format!("[ ! -e {name}.log ]"));
    }

    // A node reads the CA certificates again for each setting.
    laptop.ok("cat ca.crt >>trusted.crt");
    for (url, name) in sinks {
        laptop.ok(&format!("{set} {url}"));
        laptop.ok(&say(&format!("echo over-{name}")));
        laptop.until(&format!("grep over-{name} {name}.log"));
    }
    laptop.fails(&format!("{set} secret:wrong"), "401");
}
