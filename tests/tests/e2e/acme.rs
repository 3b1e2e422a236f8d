//! Certificates from pebble, the test authority of Let's Encrypt. Every name leads to the last host, a worker.

use std::{
    fs,
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use muster_lab::{
    hosts::{self, Hosts},
    require, wait,
};
use muster_tests::{
    binary,
    cluster::Cluster,
    daemon::Engine,
    knot::{self, Knot},
    next_steps,
    routes::{HttpsClient, self_signed},
};

const BINDING_KEY: &str = "bm90LWEtc2VjcmV0LW5vdC1hLXNlY3JldC1ub3QtYS1zZWNyZXQ";

struct AcmeSite {
    servers: Vec<Child>,
    cluster: Cluster,
    hosts: Hosts,
    root: String,
}

fn present() -> Result<(), String> {
    hosts::present()?;
    require::command(&["curl", "--version"])?;
    require::command(&["sh", "-c", "command -v pebble && command -v python3"])
}

impl AcmeSite {
    /// pebble validates HTTP-01 at `http_port`.
    fn start(managers: usize, http_port: u16, validity_seconds: u32) -> Self {
        Self::with_dns_port(managers, http_port, validity_seconds, 8053)
    }

    /// pebble resolves names at this port of its host.
    fn with_dns_port(
        managers: usize,
        http_port: u16,
        validity_seconds: u32,
        dns_port: u16,
    ) -> Self {
        let hosts = Hosts::make(managers + 1);
        let address = hosts.address(managers);
        let mut site = Self {
            servers: Vec::new(),
            cluster: Cluster::on(binary(), &hosts, &Engine::Sim, managers),
            hosts,
            root: String::new(),
        };
        site.hosts.remove_routes_out();
        let [certificate, key] = self_signed(
            site.hosts.dir(),
            "front",
            &format!("IP:{address},IP:127.0.0.1"),
        );
        let config = serde_json::json!({"pebble": {
            "listenAddress": "127.0.0.1:14001",
            "managementListenAddress": "127.0.0.1:15000",
            "certificate": certificate,
            "privateKey": key,
            "httpPort": http_port,
            "tlsPort": 443,
            "certificateValidityPeriod": validity_seconds,
            "domainBlocklist": ["blocked.example.net"],
            "externalAccountBindingRequired": true, "externalAccountMACKeys": {"shop": BINDING_KEY},
        }});
        fs::write(site.file("pebble.json"), config.to_string()).unwrap();
        fs::write(site.file("front.py"), include_str!("acme_front.py")).unwrap();
        for (program, flags) in [
            (
                "pebble-challtestsrv",
                "-defaultIPv6= -http01= -https01= -tlsalpn01=",
            ),
            (
                "pebble",
                &format!("-config=pebble.json -dnsserver={address}:{dns_port}"),
            ),
            ("python3", "front.py"),
        ] {
            let mut server = site.hosts.command(managers, program);
            server
                .args(flags.split(' '))
                .current_dir(site.hosts.dir())
                .envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0")]);
            site.servers.push(
                server
                    .stdout(Stdio::null())
                    .stderr(Stdio::null())
                    .spawn()
                    .unwrap(),
            );
        }
        site.curl(&["https://127.0.0.1:14000/dir"]);
        site.resolve_to(&address.to_string());
        site.root = site.curl(&["https://127.0.0.1:15000/roots/0"]);
        site.muster(&format!(
            "cluster update --acme-directory https://{address}:14000/dir --acme-ca-file \
             {certificate} --acme-eab shop:{BINDING_KEY}"
        ));
        site.muster("service create -d --name web --replicas 0 app:1");
        site
    }

    fn curl(&self, arguments: &[&str]) -> String {
        wait::until("a server of the authority", || {
            let output = self
                .hosts
                .command(self.hosts.count() - 1, "curl")
                .args(["-skf", "--noproxy", "*"])
                .args(arguments)
                .output()
                .unwrap();
            output
                .status
                .success()
                .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
                .ok_or(output)
        })
    }

    fn resolve_to(&self, address: &str) {
        self.curl(&[
            "http://127.0.0.1:8055/set-default-ipv4",
            "-d",
            &format!(r#"{{"ip": "{address}"}}"#),
        ]);
    }

    fn file(&self, name: &str) -> PathBuf {
        self.hosts.dir().join(name)
    }

    fn muster(&self, line: &str) -> String {
        self.cluster[0].ok(&line.split(' ').collect::<Vec<_>>())
    }

    fn add_route(&self, host: &str) {
        self.muster(&format!("service update -d --route-add {host}:80 web"));
    }

    fn wait_listed(&self, expected: &str) {
        wait::until(expected, || {
            let listed = self.cluster[0].run(&[
                "cert",
                "ls",
                "--format",
                "{{.Name}} {{.Status}} {{.Problem}}",
            ]);
            listed.stdout.contains(expected).then_some(()).ok_or(listed)
        });
    }

    fn wait_served(&self, host: &str) {
        self.wait_listed(&format!("{host} valid"));
        for node in 0..self.hosts.count() {
            HttpsClient::new(
                &self.root,
                &host.replace('*', "any"),
                self.hosts.address(node),
            )
            .wait_for("/.well-known/muster/health");
        }
    }

    fn requests(&self, path: &str) -> usize {
        fs::read_to_string(self.file("requests"))
            .unwrap_or_default()
            .matches(path)
            .count()
    }
}

impl Drop for AcmeSite {
    fn drop(&mut self) {
        for server in &mut self.servers {
            drop(server.kill().and_then(|()| server.wait()));
        }
    }
}

#[muster_lab::test(full(embedded))]
fn a_new_leader_continues_an_order_in_each_state() {
    require!(present());
    let mut site = AcmeSite::start(3, 80, 86_400);
    site.muster("cluster update --acme-email ops@example.com");
    for (number, path) in (1..).zip([
        "/sign-me-up",
        "/order-plz",
        "/authZ",
        "/chalZ",
        "/finalize-order",
        "/certZ",
    ]) {
        let host = format!("host{number}.example.com");
        // A second leader may have been held in the round before.
        drop(fs::remove_file(site.file("held")));
        fs::write(site.file("hold"), path).unwrap();
        site.add_route(&host);
        wait::until(path, || fs::remove_file(site.file("held")));
        let leader = site.cluster.leader();
        site.cluster[leader].kill();
        fs::write(site.file("hold"), "").unwrap();
        site.cluster[leader].restart();
        site.wait_served(&host);
        assert_eq!(
            site.requests("/finalize-order"),
            number,
            "one certificate after a kill at {path}"
        );
    }
}

#[muster_lab::test(gate(embedded))]
fn failures_are_explained_and_tls_alpn_takes_over_from_a_blocked_port_80() {
    require!(present());
    let site = AcmeSite::start(1, 81, 86_400);
    site.add_route("shop.example.com");
    site.wait_listed("--acme-email");
    next_steps::problem(&site.cluster, "acme-not-configured")
        .fill("ADDRESS", "ops@example.com")
        .follow("--acme-email");
    site.wait_served("shop.example.com");
    site.add_route("blocked.example.net");
    site.wait_listed("rejectedIdentifier");
    // The host has no route there.
    site.resolve_to("192.0.2.1");
    site.add_route("elsewhere.example.com");
    site.wait_listed("has to lead to ports 80 and 443");
    site.wait_listed("failed: HTTP-01: ");
    site.wait_listed("; TLS-ALPN-01: ");
    // A CDN needs a handshake to pass the challenge on, and a load balancer sends no name.
    site.wait_listed("elsewhere.example.com missing");
    let node = site.hosts.address(1);
    HttpsClient::new(
        &site.muster("cert root --any-name"),
        "elsewhere.example.com",
        node,
    )
    .wait_for("/.well-known/muster/health");
    site.curl(&[&format!("https://{node}/.well-known/muster/health")]);
    next_steps::problem_with(&site.cluster, "order-failed", "renew elsewhere.example.com")
        .follow_with("cert renew", || site.resolve_to(&node.to_string()));
    fs::write(site.file("limit"), "").unwrap();
    let said = site.cluster[0].rejected(&["cert", "renew", "shop.example.com"]);
    assert!(
        said.contains("rateLimited (too many orders)") && said.contains("next attempt at"),
        "{said}"
    );
    let times = site.muster("cert ls --format {{.Expires}}/{{.NextAttempt}}");
    assert!(
        times
            .lines()
            .last()
            .and_then(|line| line.split_once('/'))
            .is_some_and(|(expiry, attempt)| expiry < attempt),
        "Retry-After counts: {times}"
    );
    site.muster(&format!(
        "cluster update --acme-directory https://{}:1/dir",
        site.hosts.address(1)
    ));
    site.wait_listed("cannot be reached");
    site.wait_served("shop.example.com");
}

/// Returns whether the renewal named the certificate that it replaces. `mode` is a file of `acme_front.py`.
fn wait_renewed(mode: &str, validity_seconds: u32) -> bool {
    let site = AcmeSite::start(1, 80, validity_seconds);
    fs::write(site.file(mode), "").unwrap();
    site.muster("cluster update --acme-email ops@example.com");
    site.add_route("shop.example.com");
    site.wait_served("shop.example.com");
    let expiry = || site.muster("cert ls --format {{.Expires}}");
    let first = expiry();
    wait::until("a renewal", || (expiry() > first).then_some(()).ok_or(()));
    site.wait_served("shop.example.com");
    site.requests("replaces") > 0
}

#[muster_lab::test(full(embedded))]
fn a_certificate_is_renewed_early_if_the_authority_suggests_it() {
    require!(present());
    // Without the suggestion, the renewal would come after the longest wait of a test.
    assert!(wait_renewed("early", 180));
}

#[muster_lab::test(full(embedded))]
fn a_certificate_is_renewed_without_a_suggestion() {
    require!(present());
    assert!(!wait_renewed("plain", 30));
}

#[muster_lab::test(full(embedded))]
fn nodes_replace_an_expiring_certificate_without_a_manager() {
    require!(present());
    const HOST: &str = "shop.example.com";
    let mut site = AcmeSite::start(1, 80, 86_400);
    fs::write(site.file("patient"), "").unwrap();
    let mut params = rcgen::CertificateParams::new([HOST.to_owned()]).unwrap();
    params.not_before = std::time::SystemTime::now().into();
    params.not_after = params.not_before + std::time::Duration::from_mins(1);
    let key = rcgen::KeyPair::generate().unwrap();
    let own = params.self_signed(&key).unwrap().pem();
    fs::write(site.file("own.pem"), own.clone() + &key.serialize_pem()).unwrap();
    site.muster(&format!("cert add {}", site.file("own.pem").display()));
    site.muster("cluster update --acme-email ops@example.com");
    site.add_route(HOST);
    let node = site.hosts.address(1);
    let wait_for = |root: &str, host| {
        HttpsClient::new(root, host, node).wait_for("/.well-known/muster/health")
    };
    wait_for(&own, HOST);
    site.muster(&format!("cert renew {HOST}"));
    // The node has the successor once it has a later route.
    site.add_route("later.test");
    wait_for(&site.muster("cert root"), "later.test");
    site.cluster[0].kill();
    wait_for(&site.root, HOST);
    site.cluster[0].restart();
    site.wait_served(HOST);
    let [certificate, key] = self_signed(site.hosts.dir(), "other", &format!("DNS:{HOST}"));
    let said = site.cluster[0].rejected(&["cert", "add", &certificate, &key]);
    assert!(
        said.contains("would lose a certificate that clients accept"),
        "{said}"
    );
}

#[muster_lab::test(full(embedded))]
fn an_added_certificate_is_removed_after_its_successor_has_come() {
    require!(present());
    let site = AcmeSite::start(1, 80, 86_400);
    site.muster("cluster update --acme-email ops@example.com");
    for host in ["shop.example.com", "blocked.example.net"] {
        let [certificate, key] = self_signed(site.hosts.dir(), "own", &format!("DNS:{host}"));
        site.muster(&format!("cert add {certificate} {key}"));
        site.add_route(host);
    }
    assert_eq!(site.requests("/finalize-order"), 0);
    site.muster("cert rm shop.example.com");
    assert_eq!(site.requests("/finalize-order"), 1);
    site.wait_served("shop.example.com");
    let said = site.cluster[0].rejected(&["cert", "rm", "blocked.example.net"]);
    assert!(said.contains("--force removes it"), "{said}");
    site.muster("cert rm --force blocked.example.net");
}

/// Passes the authority's requests on by TLS, without a check of the node's certificate.
const CDN: &str = "daemon off; master_process off; pid cdn.pid; error_log stderr; events {}
http { access_log off; server { listen 81; location / {
    proxy_pass https://127.0.0.1; proxy_ssl_server_name on; proxy_ssl_name $host; proxy_set_header Host $host;
} } }";

#[muster_lab::test(full(embedded))]
fn a_new_record_starts_an_attempt_whose_challenge_passes_a_cdn() {
    require!(present().and(require::command(&["nginx", "-v"])));
    let mut site = AcmeSite::start(1, 81, 86_400);
    let node = site.hosts.address(1);
    let records = site.file("records");
    fs::write(site.file("cdn.conf"), CDN).unwrap();
    let cdn = site
        .hosts
        .command(1, "nginx")
        .args(["-p.", "-ccdn.conf"])
        .current_dir(site.hosts.dir())
        .spawn();
    site.servers.push(cdn.unwrap());
    fs::write(&records, "").unwrap();
    let leader = format!("-t{}", site.cluster[0].pid().unwrap());
    let mounted = Command::new("nsenter")
        .args([&leader, "-m", "mount", "--bind"])
        .arg(&records)
        .arg("/etc/hosts")
        .status();
    assert!(mounted.unwrap().success());
    site.resolve_to("192.0.2.1");
    site.muster("cluster update --acme-email ops@example.com");
    site.add_route("shop.example.com");
    site.wait_listed("resolves to no address");
    // After a second failure, the next attempt is beyond the longest wait of a test.
    site.cluster[0].rejected(&["cert", "renew", "shop.example.com"]);
    let orders = site.requests("/order-plz");
    site.resolve_to(&node.to_string());
    fs::write(&records, format!("{node} shop.example.com\n")).unwrap();
    site.wait_served("shop.example.com");
    assert_eq!(
        site.requests("/order-plz"),
        orders + 1,
        "HTTP-01 has passed"
    );
}

#[muster_lab::test(full(embedded))]
fn a_wildcard_waits_for_a_secondary_through_a_change_of_the_leader() {
    require!(present().and(knot::present()));
    let mut site = AcmeSite::with_dns_port(3, 81, 86_400, 53);
    let primary = Knot::start(&site.hosts, 0, "example.com", None);
    primary.update(&format!(
        "add @ NS ns2\nadd ns2 A {}\nadd * CNAME ns",
        site.hosts.address(3)
    ));
    // The authority asks this one.
    let secondary = Knot::start(&site.hosts, 3, "example.com", Some(&primary));
    site.muster("cluster update --acme-email ops@example.com");
    site.muster(
        "service update -d --route-add *.example.com:80 --route-add example.com:80,tls=dns web",
    );
    site.wait_listed("muster dns-zone add");
    primary.add_to(&site.cluster[0]);
    wait::until("both values at one name", || {
        let values = primary.values("_acme-challenge", "TXT");
        (values.len() == 2 && values.iter().all(|value| value.starts_with('"')))
            .then_some(())
            .ok_or(values)
    });
    let leader = site.cluster.leader();
    site.cluster[leader].kill();
    let before = site.requests("/my-order");
    wait::until("a new leader to read both orders", || {
        (site.requests("/my-order") >= before + 2)
            .then_some(())
            .ok_or(())
    });
    site.cluster[leader].restart();
    assert_eq!(site.requests("/chalZ"), 0);
    secondary.refresh();
    site.wait_served("*.example.com");
    site.wait_served("example.com");
    primary.wait_for("_acme-challenge", "TXT", &["ns.example.com."]);
    assert_eq!(
        ["/order-plz", "/finalize-order"].map(|path| site.requests(path)),
        [2, 2]
    );
}

#[muster_lab::test(full(embedded))]
fn a_cname_leads_a_challenge_into_a_zone() {
    require!(present().and(knot::present()));
    let site = AcmeSite::with_dns_port(1, 81, 86_400, 53);
    let own = Knot::start(&site.hosts, 1, "example.com", None);
    let other = Knot::start(&site.hosts, 0, "example.org", None);
    own.update(
        "add _acme-challenge.vpn CNAME proof\nadd _acme-challenge.loop CNAME _acme-challenge.loop",
    );
    own.add_to(&site.cluster[0]);
    site.muster("cluster update --acme-email ops@example.com");
    ["*.vpn.example.com", "*.loop.example.com", "*.example.org"]
        .into_iter()
        .for_each(|host| site.add_route(host));
    site.wait_served("*.vpn.example.com");
    site.wait_listed("never end");
    site.wait_listed("no DNS zone of the cluster contains _acme-challenge.example.org");
    // Only the other server knows this alias, so the record is written and the authority does not find it.
    other.update("add _acme-challenge CNAME spare.example.com.");
    site.muster(&format!(
        "dns-zone add example.com --provider rfc2136 --credentials tsig --server {} --resolver {}",
        own.address, other.address
    ));
    site.wait_listed("has to lead spare.example.com to the zone's provider");
    own.wait_for("spare", "TXT", &[""; 0]);

    let said = site.cluster[0].rejected(&["dns-zone", "rm", "example.com"]);
    assert!(said.contains("*.vpn.example.com"), "{said}");
    site.muster("dns-zone rm --accept no-certificate example.com");
}

#[muster_lab::test(full(embedded))]
fn a_challenge_hides_no_name_from_a_wildcard_record() {
    require!(present().and(knot::present()));
    let site = AcmeSite::with_dns_port(1, 81, 86_400, 53);
    let knot = Knot::start(&site.hosts, 1, "example.com", None);
    knot.update("add * A 192.0.2.1\nadd *.b CNAME ns");
    knot.add_to(&site.cluster[0]);
    site.muster("cluster update --acme-email ops@example.com");
    site.muster("service update -d --route-add *.apps.example.com:80 --route-add a.b.example.com:80,tls=dns web");
    site.wait_listed("give *.apps.example.com a record of its own");
    site.wait_listed("give a.b.example.com a record of its own");
    assert_eq!(knot.values("a.apps", "A"), ["192.0.2.1"]);
    knot.update("add *.apps A 192.0.2.1\nadd a.b CNAME ns");
    for host in ["*.apps.example.com", "a.b.example.com"] {
        site.muster(&format!("cert renew {host}"));
        site.wait_served(host);
    }
}

#[muster_lab::test(full(embedded))]
fn a_rotation_changes_the_key_of_the_account_and_revokes_certificates() {
    require!(present());
    let mut site = AcmeSite::start(1, 80, 86_400);
    site.muster("cluster update --acme-email ops@example.com");
    for host in ["gone.example.com", "shop.example.com"] {
        site.add_route(host);
        site.wait_served(host);
    }
    site.muster("service update -d --route-rm gone.example.com web");
    site.add_route("blocked.example.net");
    site.wait_listed("rejectedIdentifier");
    site.muster("cluster rotate-keys --yes");
    let paths = [
        "/sign-me-up",
        "/rollover-account-key",
        "/finalize-order",
        "/revoke-cert",
    ];
    assert_eq!(paths.map(|path| site.requests(path)), [1, 1, 3, 2]);
    site.wait_served("shop.example.com");
    let left = site.muster("cluster rotate-keys --status");
    assert!(
        left.contains("ACME binding: shop") && !left.contains("revoked"),
        "{left}"
    );

    // The authority has the next key, and the leader dies before the response.
    fs::write(site.file("hold"), "/rollover-account-key").unwrap();
    wait::until("the change of the key", || {
        site.cluster[0].rejected(&["cluster", "rotate-keys", "--yes", "--timeout", "2s"]);
        fs::remove_file(site.file("held"))
    });
    site.cluster[0].kill();
    fs::write(site.file("hold"), "").unwrap();
    site.cluster[0].restart();
    site.cluster.wait_ready(0);
    site.muster("cluster rotate-keys");
    assert_eq!(site.requests("/finalize-order"), 4);
    assert_eq!(site.requests("/rollover-account-key"), 2);
    let left = site.muster("cluster rotate-keys --status");
    assert!(
        !left.contains("ACME account") && !left.contains("revoked"),
        "{left}"
    );

    fs::write(site.file("deleted"), "").unwrap();
    site.muster("cluster rotate-keys --yes");
    assert!(
        site.muster("cluster rotate-keys --status")
            .contains("former ACME account")
    );
    site.wait_served("shop.example.com");

    site.muster(&format!("cluster update --acme-eab shop:{BINDING_KEY}"));
    let left = site.muster("cluster rotate-keys --status");
    assert!(left.contains("ACME binding: shop"), "{left}");
}
