//! Routes on real hosts: through changes and failures, with canaries, and with wrong input.

mod changes;
mod peers;
mod sign_in;

use std::{fs, path::Path, sync::atomic::AtomicBool, thread};

use muster_lab::{require, wait};
use muster_tests::{
    binary, daemon,
    released::{self, ReleasedBinary},
    routes::{HttpsClient, self_signed},
    site::{self, HostCluster},
};

use crate::{daemon_restarts::SetOnDrop, reboot::prepare_shutdown};

const HOST: &str = "shop.test";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn muster(site: &HostCluster, line: &str) -> String {
    site.cluster[0].ok(&words(line))
}

/// Returns a client for each host, and the site with the service `web`.
fn start(hosts: usize, replicas: usize) -> (Vec<HttpsClient>, HostCluster) {
    let site = HostCluster::make(binary(), hosts, 1);
    site.create(
        "web",
        &words(&format!(
            "--replicas {replicas} --route {HOST}:8000 --health-http 8000/healthz \
             --update-monitor 1s"
        )),
    );
    let root = muster(&site, "cert root");
    let clients: Vec<_> = (0..hosts)
        .map(|host| HttpsClient::new(&root, HOST, site.hosts.address(host)))
        .collect();
    clients.iter().for_each(|client| drop(client.wait_for("/")));
    (clients, site)
}

/// Runs a step while each client sends requests, and returns their failures.
fn under_load(
    name: &str,
    clients: &[HttpsClient],
    request: (&str, &str),
    step: impl FnOnce(),
) -> Vec<String> {
    let is_done = AtomicBool::new(false);
    let send = |client: &HttpsClient| client.send_until(request.0, request.1, &is_done);
    let results: Vec<_> = thread::scope(|scope| {
        let threads: Vec<_> = clients
            .iter()
            .chain(clients)
            .map(|client| scope.spawn(|| send(client)))
            .collect();
        let finish = SetOnDrop(&is_done);
        step();
        drop(finish);
        threads
            .into_iter()
            .flat_map(|thread| thread.join().expect("a client"))
            .collect()
    });
    let failures: Vec<String> = results.iter().cloned().filter_map(Result::err).collect();
    println!(
        "{name}: {} of {} requests failed",
        failures.len(),
        results.len()
    );
    failures
}

fn lossless(name: &str, clients: &[HttpsClient], method: &str, step: impl FnOnce()) {
    assert_eq!(
        under_load(name, clients, (method, "/slow?ms=50"), step),
        [""; 0],
        "{name}"
    );
}

#[muster_lab::test(full(embedded), release(docker), failover)]
fn no_request_fails_through_changes_an_upgrade_and_a_power_loss() {
    require!(site::present());
    let (clients, mut site) = start(3, 4);
    let last = site.cluster[2].node_id();
    for line in [
        "service update -q --update-parallelism 2 --force web",
        "service scale -q web=3",
        &format!("node update --availability drain --wait {last}"),
        &format!("node update --availability active {last}"),
        "service scale -q web=4",
    ] {
        lossless(line, &clients, "POST", || drop(muster(&site, line)));
    }
    let next = site.hosts.dir().join("muster-next");
    daemon::copy_binary(binary(), &next);
    lossless("upgrade", &clients, "POST", || {
        for host in 0..3 {
            let before = site.cluster[host].processes("ingress-process");
            site.cluster[host].stop();
            site.cluster[host].install(&next);
            site.cluster[host].restart();
            site.cluster.wait_ready(0);
            wait::until("a new ingress process", || {
                let now = site.cluster[host].processes("ingress-process");
                now.iter()
                    .any(|process| !before.contains(process))
                    .then_some(())
                    .ok_or(now)
            });
        }
    });
    lossless("power loss", &clients[..2], "GET", || {
        site.power_off(2);
        wait::until("the host to be down", || {
            muster(&site, "node ls")
                .contains("Down")
                .then_some(())
                .ok_or(())
        });
    });
    lossless("reboot", &clients[..1], "POST", || {
        prepare_shutdown(&site, 1);
        site.cluster[1].stop();
        site.power_off(1);
    });
    // Without a manager, the node has its routes and certificates from its disk.
    site.cluster[0].kill();
    site.power_on(1);
    assert!(clients[1].wait_for("/").starts_with("version 1.0.0"));
    let stored = fs::read_to_string(site.cluster[1].data_dir().join("agent/routes.json")).unwrap();
    assert!(!stored.contains("PRIVATE KEY"));
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_service_of_version_0_1_gets_a_route_and_keeps_its_task() {
    require!(site::present());
    let release = require!(ReleasedBinary::of(released::BEFORE_SECURITY_OPTIONS));
    let mut site = HostCluster::make(release.path().to_str().expect("UTF-8"), 3, 1);
    site.create(
        "web",
        &[
            "--constraint",
            &format!("node.id=={}", site.cluster[1].node_id()),
        ],
    );
    let tasks = muster(&site, "service ps -q web");
    site.cluster.upgrade_at_once(Path::new(binary()));
    muster(
        &site,
        &format!("service update --detach --route-add {HOST}:8000 web"),
    );
    let root = muster(&site, "cert root");
    for host in 0..3 {
        HttpsClient::new(&root, HOST, site.hosts.address(host)).wait_for("/");
    }
    assert_eq!(muster(&site, "service ps -q web"), tasks);
}

#[muster_lab::test(full(embedded), release(docker))]
fn requests_decide_about_canaries() {
    require!(site::present());
    let (clients, site) = start(2, 2);
    let update = |flags: &str| {
        let mut is_success = false;
        let line = format!("service update -q --canary 1 {flags} web");
        let failures = under_load(flags, &clients, ("GET", "/"), || {
            is_success = site.cluster[0].run(&words(&line)).status.success()
        });
        let message = muster(
            &site,
            "service inspect --format {{.UpdateStatus.Message}} web",
        );
        println!("{message}");
        (is_success, failures.len(), message)
    };
    let (is_success, failures, message) =
        update("--env-add STATUS=500 --canary-weight 50% --canary-max-errors 1%");
    assert!(
        !is_success && failures > 0 && message.starts_with("rolled back: more than 1% errors"),
        "{message}"
    );
    let (is_success, failures, message) =
        update("--env-add VERSION=2 --canary-weight 0.01% --canary-duration 1s");
    assert!(
        !is_success && failures == 0 && message.starts_with("too few requests"),
        "{message}"
    );
    assert!(
        site.cluster[0]
            .run(&["status"])
            .stdout
            .contains("have no verdict")
    );
    // New settings resume the rollout. A slow machine needs longer for the requests.
    let (is_success, failures, message) = [8, 30, 120]
        .into_iter()
        .map(|seconds| {
            update(&format!(
                "--canary-weight 90% --canary-max-slowdown 100000% --canary-duration {seconds}s"
            ))
        })
        .find(|(.., message)| !message.starts_with("too few requests"))
        .expect("a verdict");
    assert!(
        is_success && failures == 0 && message.contains("promoted: the canaries failed 0 of"),
        "{message}"
    );
}

/// The second router has a middleware that only Traefik knows.
const TRAEFIK_LABELS: [&str; 5] = [
    "enable=true",
    "http.routers.a.rule=Host(`a.test`)",
    "http.routers.b.rule=Host(`b.test`)",
    "http.routers.b.middlewares=auth@file",
    "http.services.s.loadbalancer.server.port=8000",
];

#[muster_lab::test(gate(embedded), release(docker))]
fn routes_change_without_new_tasks_and_mistakes_are_explained() {
    require!(site::present().and(require::command(&["openssl", "version"])));
    let (clients, site) = start(1, 1);
    let tasks = muster(&site, "service ps -q web");
    let image = site.images.name("1.0.0");
    let [certificate, key] = self_signed(site.hosts.dir(), "own", "DNS:*.example.com");
    let [_, other_key] = self_signed(site.hosts.dir(), "other", "DNS:other");
    for (line, expected) in [
        (
            format!("service create --route {HOST}:80 {image}"),
            "belongs to service web",
        ),
        (
            format!("service create -p 443:80 {image}"),
            "cannot publish port 443",
        ),
        (
            "service update --route-add a.test:80,basic-auth=users web".to_owned(),
            "there is no secret users",
        ),
        (
            "cluster update --http-port 7377".to_owned(),
            "routes need port 7377",
        ),
        (
            format!("cert add {certificate} {other_key}"),
            "does not fit",
        ),
        ("cert renew a.test".to_owned(), "no route"),
    ] {
        let said = site.cluster[0].rejected(&words(&line));
        assert!(said.contains(expected), "{line}: {said}");
    }
    let labels = TRAEFIK_LABELS
        .map(|label| format!(" --label-add traefik.{label}"))
        .concat();
    muster(
        &site,
        &format!(
            "service update -q --route-add *.example.com:8000 --route-add \
             www.test,redirect={HOST} {labels} web"
        ),
    );
    muster(
        &site,
        "cluster update --traefik-labels true --accept open-route --access-log true",
    );
    for said in [
        site.cluster[0].run(&["status"]).stdout,
        muster(&site, "route ls"),
    ] {
        assert!(
            said.contains("*.example.com gets no certificate") && said.contains("auth@file"),
            "{said}"
        );
    }
    muster(&site, &format!("cert add {certificate} {key}"));
    HttpsClient::new(
        &fs::read_to_string(certificate).unwrap(),
        "a.example.com",
        site.hosts.address(0),
    )
    .wait_for("/");
    muster(
        &site,
        "service update -q --route-add own.example.com:8000,tls=local web",
    );
    HttpsClient::new(
        &muster(&site, "cert root"),
        "own.example.com",
        site.hosts.address(0),
    )
    .wait_for("/");
    for (request, expected) in [
        ("https://shop.test", "2 200"),
        ("--tls-max 1.2 --http1.1 https://shop.test", "1.1 200"),
        ("http://shop.test/a?b", "1.1 308 https://shop.test/a?b"),
        ("https://www.test/a", "2 308 https://shop.test/a"),
        ("-HHost:a.example.com https://shop.test", "2 421"),
        ("-HHost:a.example.com https://b.example.com", "2 200"),
        ("http://a.test", "1.1 200"),
        ("https://a.test", "2 200"),
        ("http://b.test", "1.1 503"),
        ("http://c.test", "1.1 404"),
    ] {
        expect_from_curl(&site, request, expected);
    }
    wait::until("the access log", || {
        let log = fs::read_to_string(site.cluster[0].data_dir().join("agent/access.log"))
            .unwrap_or_default();
        log.contains(r#""host":"c.test""#).then_some(()).ok_or(log)
    });
    clients[0].send("GET", "/").unwrap();
    assert_eq!(muster(&site, "service ps -q web"), tasks);
}

/// Waits for this version of HTTP, status and target of a redirect.
fn expect_from_curl(site: &HostCluster, request: &str, expected: &str) {
    wait::until(request, || {
        let line = format!(
            "-sk --noproxy * -o/dev/null --connect-to ::{}: {request}",
            site.hosts.address(0)
        );
        let curl = site
            .hosts
            .command(0, "curl")
            .arg("-w%{http_version} %{http_code} %{redirect_url}")
            .args(words(&line))
            .output()
            .unwrap();
        (curl.stdout.trim_ascii() == expected.as_bytes())
            .then_some(())
            .ok_or(curl)
    });
}
