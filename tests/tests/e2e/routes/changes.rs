//! Changes of routes as a user makes them: options, labels, moves and certificates.

use muster_lab::require;
use muster_tests::{binary, busybox, engine, laptop::Laptop, next_steps};

/// The tasks run on the first host, so each request has a hop.
const CURL: &str = "curl -skm 30 --connect-to ::$HOST1:";
const CREATE: &str = "admin service create -q --init --constraint node.role==manager";

const STACK: &str = r#"
services:
  web:
    image: app:1
    command: sh -c 'seq 9999 >/tmp/long.txt; exec serve'
    x-muster:
      routes:
        - host: a.test
          port: 80
          compress: true
          response_headers: {Cache-Control: "private, max-age=9"}
          rewrites: {/numbers: /long.txt}
          forward_auth: auth:80/allowed
          error_page: sorry
  auth: {image: "app:1", command: serve, deploy: {placement: {constraints: [node.role==manager]}}}
configs: {sorry: {file: sorry.html}}
"#;

fn start(binary: &str) -> Laptop {
    let laptop = Laptop::with_nodes(binary, &engine::real(), 2, 1);
    laptop.load_busybox(&["app:1"]);
    laptop
}

#[muster_lab::test(full(embedded), release(docker))]
fn options_outlast_an_update_and_a_rollback() {
    require!(busybox::present());
    let laptop = start(binary());
    laptop.write("compose.yml", STACK);
    laptop.ok("echo Sorry >sorry.html");
    let deploy = "admin stack deploy -c compose.yml s";
    laptop.ok(deploy);
    laptop.ok("admin service update -q --label-add a=b s_web");
    let denied = format!("{CURL} https://a.test/ | grep 404");
    laptop.until(&denied);
    laptop.until(&format!(
        "admin exec s_auth touch /tmp/allowed; {CURL} --compressed -D head https://a.test/numbers | cmp - <(seq 9999)
        grep 'content-encoding: gzip' head; grep 'private, max-age=9' head"
    ));
    laptop.fails(
        "admin config rm s_sorry",
        "is the error page of service s_web",
    );
    laptop.ok("admin service scale -q s_auth=0");
    laptop.until(&format!(
        "{CURL} https://a.test/ | grep Sorry
        grep 'authentication by s_auth' $DATA1/agent/error.log"
    ));
    laptop.ok(&format!(
        "sed -i /forward_auth/d compose.yml
        {deploy} --accept open-route |& grep 'no longer protected by forward-auth'"
    ));
    laptop.until(&format!("{CURL} -f https://a.test/"));
    laptop.ok("admin stack rollback s; admin service scale -q s_auth=1");
    laptop.until(&denied);
}

#[muster_lab::test(full(embedded), release(docker))]
fn no_request_fails_at_a_slow_start_or_a_move_and_a_closed_port_is_reported() {
    require!(busybox::present());
    let laptop = start(binary());
    laptop.ok(&format!(
        "{CREATE} --name web --route a.test:80 app:1 sh -c 'sleep 4; exec serve'; {CREATE} --name next app:1 serve
        admin exec web wget -qO- localhost; admin exec next sh -c 'echo next >/tmp/index.html'"
    ));
    laptop.until(&format!("{CURL} -f https://a.test/"));
    let client = laptop.spawn(
        2,
        &format!("for _ in $(seq 9999); do {CURL} -f https://a.test/ || echo failed; done >said"),
    );
    laptop.ok("admin service update -q --force web; admin route move a.test next; admin route move a.test next");
    laptop.until("grep next said");
    drop(client);
    laptop.ok("! grep failed said");
    laptop.fails("admin service rollback web", "belongs to service next");
    laptop.fails(
        "admin route move --port 81 A.test/ web",
        "nothing listens at port 81",
    );
    laptop.ok("admin route move --port 80 a.test next");
    laptop.fails(
        "admin service update -q --route-add b.test:80,protocol=https web",
        "nothing speaks HTTPS at port 80",
    );
    laptop.fails("admin status", "nothing speaks HTTPS at port 80 in web.1");
    laptop.fails(
        "admin service update -q --route-add b.test:81 web",
        "nothing listens at port 81",
    );
    laptop.until("(admin status || true) | grep 'nothing listens at port 81 in web.1'");
    assert_eq!(laptop.ok("admin route ls --format '{{.Ready}}'"), "1\n0");
    next_steps::problem(&laptop.cluster, "route-refused")
        .fill("ROUTE", "b.test:80")
        .follow("--route-add");
    laptop.fails(
        "admin service update -q --route-add b.test:80,forward-auth=next:82 web",
        "82 of its authentication",
    );
    laptop.until("(admin status || true) | grep 'nothing listens at port 82 in next.1'");
    laptop.ok("admin service update -q --route-rm b.test web; admin service scale -q web=0");
    laptop.fails("admin route move a.test web", "no ready task");
    laptop.until("admin status");
    laptop.ok("admin service update -q --route-add b.test:80,forward-auth=next:80 web");
    laptop.ok("admin service rm next 2>&1 | grep 'warning: .*b.test.*there is no service next'");
}

#[muster_lab::test(full(embedded), release(docker), minutes = 10)]
fn a_release_that_does_not_serve_its_route_replaces_no_task() {
    require!(busybox::present());
    let laptop = start(binary());
    laptop.ok(&format!(
        "{CREATE} --name web --route a.test:80 app:1 serve"
    ));
    let identity = "admin exec web hostname";
    let before = laptop.ok(identity);
    // Outside of an update, the first is ready after a minute, and the second at once.
    for flags in ["70s", "20s --health-cmd true --health-interval 1s"] {
        let update = format!(
            "admin service update -q --args 'httpd -f -p 81' --update-progress-deadline {flags} web"
        );
        assert!(
            laptop
                .fails(&update, "rolled back")
                .contains("nothing listens at port 80")
        );
        assert_eq!(laptop.ok(identity), before);
    }
    laptop.ok(
        "admin service update -q --args 'sh -c \"nc -ll -p 81 -e sleep 999 & exec serve\"' web",
    );
    laptop.fails(
        "admin service update -q --route-add b.test:81 web",
        "does not respond at port 81",
    );
    laptop.fails("admin status", "b.test is offline");
    laptop.ok(&format!(
        "{CREATE} --name auth --health-cmd true --health-interval 1s app:1 serve
        admin service update -q --route-add b.test:80,forward-auth=auth:80 web"
    ));
    laptop.fails(
        "admin service update -q --args 'sleep 999' --update-progress-deadline 15s auth",
        "rolled back",
    );
}

#[muster_lab::test(full(embedded), release(docker))]
fn the_history_keeps_a_failed_route_and_a_rollback_passes_over_it() {
    require!(busybox::present());
    let laptop = start(binary());
    let deploy = |host: &str, port: u16| {
        let routes = format!("[{{host: a.test, port: 80}}, {{host: {host}, port: {port}}}]");
        let web =
            format!("{{image: app:1, init: true, command: serve, x-muster: {{routes: {routes}}}}}");
        format!("echo 'services: {{web: {web}}}' >c.yml; admin stack deploy -c c.yml s")
    };
    let history = "admin stack history --format '{{.Cause}}: {{.Status}}' s";
    laptop.ok(&deploy("b.test", 80));
    laptop.fails(&deploy("b.test", 81), "nothing listens at port 81");
    laptop.until("admin stack history --no-trunc s | grep 'route failed.*port 81 for b.test'");
    laptop.ok(&deploy("c.test", 80));
    laptop.ok("admin stack rollback s");
    assert_eq!(
        laptop.ok(history),
        "deploy: deployed\ndeploy: route failed\ndeploy: deployed\nrollback to 1: deployed"
    );

    laptop.fails(&deploy("b.test", 82), "nothing listens at port 82");
    laptop.until(&format!("{history} | tail -1 | grep 'route failed'"));
    laptop.fails(
        &deploy("b.test", 82).replace("init: true", "init: true, labels: {a: b}"),
        "port 82",
    );
    laptop.until(&format!("{history} | tail -1 | grep 'route failed'"));
    laptop.fails("admin stack rollback s", "muster stack rollback s 4");
    let _late_server = laptop.spawn(2, "admin exec s_web httpd -f -p 82");
    laptop.until(&format!("{history} | tail -1 | grep deployed"));
}

#[muster_lab::test(full(embedded), release(docker))]
fn tasks_that_serve_no_route_themselves_can_be_updated() {
    require!(busybox::present());
    let laptop = start(binary());
    laptop.write(
        "c.yml",
        r#"
x-idle: &idle
  image: app:1
  init: true
  command: sleep 999
  environment: [RELEASE]
  healthcheck: {test: "true", interval: 1s}
services:
  owner:
    <<: *idle
    deploy: {update_config: {order: start-first}}
    x-muster: {routes: [{host: a.test, port: 80}]}
  sidecar: {image: "app:1", init: true, command: serve, network_mode: "service:owner"}
  moved:
    <<: *idle
    deploy:
      labels:
        traefik.enable: "true"
        traefik.http.routers.moved.rule: Host(`b.test`)
        traefik.http.routers.moved.middlewares: away
        traefik.http.middlewares.away.redirectregex.regex: ^https?://b.test/(.*)
        traefik.http.middlewares.away.redirectregex.replacement: https://a.test/
        traefik.http.services.moved.loadbalancer.server.port: "9999"
"#,
    );
    laptop.ok("admin cluster update --traefik-labels true");
    for release in 1..=2 {
        laptop.ok(&format!("RELEASE={release} admin stack deploy -c c.yml s"));
    }
    laptop.until(&format!("{CURL} -fL http://b.test/old; admin status"));

    laptop.ok("sed -i 's/command: serve/command: httpd -f -p 81/' c.yml");
    laptop.fails(
        "RELEASE=2 admin stack deploy -c c.yml s",
        "nothing listens at port 80",
    );
    laptop.until("admin stack history s | grep 'route failed'");
    laptop.ok("admin service update -q --args 'sh -c \"httpd -p 80; sleep 999\"' s_sidecar");
    laptop.ok("admin exec s_sidecar killall httpd");
    laptop.until("(admin status || true) | grep 'a.test is offline'");
}

#[muster_lab::test(full(embedded))]
fn a_certificate_with_a_weak_signature_replaces_none() {
    require!(busybox::present());
    let laptop = start(binary());
    laptop.ok(&format!(
        "{CREATE} --name web --route a.test:80 app:1 serve"
    ));
    laptop.until(&format!("{CURL} -f https://a.test/"));
    let request = "openssl req -x509 -newkey rsa:2048 -nodes";
    laptop.ok(&format!(
        "{request} -sha1 -subj /CN=root -keyout ca.key -out ca.pem"
    ));
    let add = |digest: &str| {
        format!(
            "{request} -{digest} -subj /CN=a.test -addext subjectAltName=DNS:a.test -addext basicConstraints=CA:false \
         -CA ca.pem -CAkey ca.key -keyout a.key -out a.pem; admin cert add a.pem a.key ca.pem"
        )
    };
    laptop.fails(&add("sha1"), "SHA-1");
    laptop.ok(&add("sha256"));
}

#[muster_lab::test(gate(embedded))]
fn a_change_says_beforehand_what_it_closes_and_opens() {
    require!(busybox::present());
    let laptop = start(binary());
    let label = "admin service update -d web --label-add traefik.http.";
    let update = "admin service update -d web";
    laptop.ok(&format!(
        "{CREATE} --name web --route p.test:80 --route p.test/a:80,allow=10.0.0.1 -l traefik.enable=true \
         -l 'traefik.http.routers.r.rule=Host(`a.test`)' -l traefik.http.routers.r.entrypoints=vpn \
         -l traefik.http.services.s.loadbalancer.server.port=80 app:1 serve"
    ));
    for (command, expected) in [
        ("admin route ls --traefik-labels", "may be private"),
        (
            "admin cluster update --traefik-labels true",
            "this closes the route a.test",
        ),
        (
            &format!("{update} --accept open-route --route-add p.test/a:80,sticky --dry-run"),
            "no longer protected by allow",
        ),
        (
            &format!("{update} --accept open-route --route-rm p.test/a"),
            "no longer protected by allow",
        ),
        (
            &format!(
                "{update} --route-add w.test,redirect=o.test --route-add o.test:80,tls=off --dry-run"
            ),
            "use redirect=http://o.test",
        ),
        (
            "admin service create --dry-run --container-label traefik.http.routers.a.rule=a app:1",
            "deploy.labels",
        ),
    ] {
        let said = laptop.ok(&format!("{command} 2>&1"));
        assert!(said.contains(expected), "{command}: {said}");
    }
    laptop.until(&format!("{CURL} https://a.test/ | grep 'route is closed'"));
    laptop.ok(&format!(
        "admin cluster update --traefik-entrypoints vpn=https
        {label}services.s.loadbalancer.healthcheck.path=/ |& grep 'has no effect'
        {update} --route-add l.test,redirect=l.test/app --route-add l.test/app:80"
    ));
    for (command, expected) in [
        (
            "admin cluster update --traefik-entrypoints none",
            "this closes",
        ),
        (
            &format!("{update} --label-rm traefik.enable"),
            "this closes the route a.test",
        ),
        (
            &format!("{label}routers.r.middlewares=auth@file"),
            "this closes",
        ),
        (
            &format!("{label}'routers.r.rule=HostRegexp(`a`)'"),
            "this closes",
        ),
        (
            &format!("{update} --route-add f.test:80,forward-auth=typo:80"),
            "no service typo",
        ),
        (
            &format!("{update} --route-add f.test:80,error-page=typo"),
            "no config typo",
        ),
        (&format!("{update} --route-rm l.test/app"), "never end"),
        (
            &format!("{update} --route-add m.test:80,redirect-path=/a=/./a"),
            "never end",
        ),
        (
            &format!("{update} --route-add 'm.test:80,redirect-path=/a/*=/a/b/*'"),
            "never end",
        ),
        (
            &format!(
                "{update} --route-add m.test,redirect=n.test --route-add n.test,redirect=m.test:443"
            ),
            "never end",
        ),
    ] {
        laptop.fails(command, expected);
    }
    laptop.until(&format!("{CURL} -f https://a.test/"));
    replace_certificates(&laptop);
}

#[muster_lab::test(full(embedded))]
fn an_open_route_passes_no_identity_header_of_its_service() {
    require!(busybox::present());
    let laptop = start(binary());
    laptop.ok(&format!(
        r"printf '#!/bin/sh\necho; env' | admin config create env -
        {CREATE} --name web --config source=env,target=/tmp/cgi-bin/env,mode=0555 --route a.test/cgi-bin:80 \
            --route a.test:80,forward-auth=web:80,auth-header=Remote-User app:1 serve"
    ));
    let said = laptop.until(&format!(
        "{CURL} -f -HRemote-User:forged -HOther:kept https://a.test/cgi-bin/env"
    ));
    assert!(said.contains("kept") && !said.contains("forged"), "{said}");
}

fn replace_certificates(laptop: &Laptop) {
    laptop.ok(
        r#"make() { openssl req -x509 -newkey ed25519 -nodes -subj /CN=$1 -keyout $1.key -out $1.crt "${@:2}"; }
        leaf() { make $1 -CA mid.crt -CAkey mid.key -addext basicConstraints=CA:FALSE -addext subjectAltName=$2; }
        make root; make mid -CA root.crt -CAkey root.key
        leaf wide 'DNS:example.org,DNS:*.example.org'; leaf narrow DNS:example.org
        admin service update -d --route-add '*.example.org:80' web
        admin cert add wide.crt wide.key mid.crt |& grep 'does not trust'"#,
    );
    laptop.fails("admin cert add wide.crt wide.key", "neither in the files");
    laptop.fails(
        "admin cert add narrow.crt narrow.key mid.crt",
        "*.example.org would lose",
    );
    laptop.fails("admin cert rm example.org", "--accept no-certificate");
    laptop.until("curl -fsS --cacert root.crt --connect-to ::$HOST1: https://a.example.org/");
    laptop.ok("admin cert add --force narrow.crt narrow.key");
}

#[muster_lab::test(full(embedded))]
fn regular_expressions_of_labels_redirect_and_rewrite() {
    require!(busybox::present());
    let laptop = start(binary());
    laptop.ok(&format!(
        r"admin cluster update --traefik-labels true; m=traefik.http.middlewares
        {CREATE} --name web -l traefik.enable=true -l traefik.http.services.s.loadbalancer.server.port=80 \
            -l 'traefik.http.routers.r.rule=Host(`a.test`) || Host(`www.a.test`)' \
            -l traefik.http.routers.r.middlewares=www,old -l $m.www.redirectregex.regex='^https://www\.(.*)' \
            -l $m.www.redirectregex.replacement='https://${{1}}' -l $m.www.redirectregex.permanent=true \
            -l $m.old.replacepathregex.regex='^/v\d+(.*)' -l $m.old.replacepathregex.replacement='/$1' app:1 serve"
    ));
    for (url, expected) in [
        ("www.a.test/x?y", "301 https://a.test/x?y"),
        ("a.test/v2/index.html?y", "200"),
        ("a.test/v2../index.html", "400"),
    ] {
        let said = laptop.until(&format!(
            "{CURL} -o /dev/null -w '%{{http_code}} %{{redirect_url}}' 'https://{url}'"
        ));
        assert_eq!(said, expected);
    }
    let update =
        "admin service update -d web --label-add traefik.http.middlewares.www.redirectregex";
    laptop.fails(&format!("{update}.regex='('"), "its regex is invalid");
    laptop.fails(
        &format!("{update}.replacement='https://www.${{1}}x'"),
        "never end",
    );
    let label = "--label-add traefik.http.middlewares.www.redirectregex";
    laptop.fails(
        &format!("{update}.regex='/app(.*)' {label}.replacement='/app/x$1'"),
        "never end",
    );
    laptop.ok(&format!(
        "l='--label-add traefik.http.routers'; {update}.regex='^https?://a.test(:80)?/(.*)' \
         {label}.replacement='https://a.test:443/$2' $l.r.middlewares=old $l.r.tls=true \
         $l.a.rule='Host(`a.test`)' $l.a.entrypoints=web $l.a.middlewares=www"
    ));
    laptop.ok("admin cluster update --https-port 8443");
    laptop.fails(
        "admin service update -d web --route-add l.test,redirect=l.test:8443/app",
        "never end",
    );
}
