//! The dashboard with curl and in Chromium. The browser's steps are in `tests/browser`.

mod screenshots;

use muster_lab::{hosts, require, require::command};
use muster_proto::access_token::{Bearer, SessionMask};
use muster_tests::{
    binary, busybox,
    daemon::Engine,
    laptop::{Laptop, NODES, PYTHON},
};

fn browse(script: &str) {
    require!(
        busybox::present()
            .and(command(&["chromedriver", "--version"]))
            .and(command(&[PYTHON, "-c", "import selenium"]))
    );
    let laptop = Laptop::new(binary(), &Engine::Embedded, NODES);
    laptop.load_busybox(&["dashboard-test:1", "dashboard-test:2"]);
    laptop.ok("admin cluster update --backups optional");
    laptop.add_token("viewer", "--role viewer --stack shop");
    laptop.write("server.py", crate::notifications::SERVER);
    let _receiver = laptop.spawn(NODES, &format!("{PYTHON} server.py 2>/dev/null"));
    laptop.ok(&format!(
        "echo http://{}:8000/messages | admin secret create url -",
        laptop.hosts.address(NODES)
    ));
    let output = laptop.browse(script);
    println!("{output}");
    assert!(output.ends_with("passed"));
}

#[muster_lab::test(full(embedded), minutes = 15, alone)]
fn the_dashboard_shows_and_changes_a_cluster_and_keeps_other_sites_out() {
    browse("dashboard.py");
}

#[muster_lab::test(full(embedded), minutes = 15, alone)]
fn a_phone_gets_from_the_alert_to_the_repair() {
    browse("phone.py");
}

#[muster_lab::test(gate)]
fn a_token_signs_in_from_an_allowed_address_for_a_chosen_time() {
    require!(hosts::present().and(command(&["curl", "--version"])));
    let mut laptop = Laptop::with_nodes(binary(), &Engine::Sim, 1, 1);
    laptop.ok(
        "admin cluster update --access-host m.test --access-port 7443 --session-max 7d
        admin token create ann --role admin >ann",
    );
    let ann = "MUSTER_TOKEN=$(<ann) muster -H https://$HOST0:7443";
    let curl =
        "curl -ksS --connect-to ::$HOST0: -HOrigin:https://m.test -HSec-Fetch-Site:same-origin";
    let sign_in = |token: &str, hours: u32| {
        format!(
            r#"{curl} -b cookies -ic cookies https://m.test/sign-in -d '{{"token": "'{token}'", "hours": {hours}}}'"#
        )
    };
    laptop.until(&format!("{} | grep 'at most'", sign_in("$(<ann)", 720)));
    let wrong = sign_in("$(sed 's/......$/000000/' ann)", 1)
        .replace("-ic cookies", "-Z 'https://m.test/sign-in?[1-49]'");
    assert_eq!(
        laptop.ok(&format!("{wrong} | grep -o 'token is wrong' | wc -l")),
        "50"
    );
    laptop.ok(&format!(
        "{} | tee signed-in | grep -E 'Max-Age=17....;'",
        sign_in("$(<ann)", 48)
    ));
    let mask = laptop.ok("grep -i ^muster-mask signed-in | cut -d' ' -f2 | tr -d '\\r'");
    let mask: SessionMask = mask.parse().expect("a mask");
    let session = format!("{curl} -ib cookies -Hmuster-mask:{mask} -d '' https://m.test/session");
    laptop.ok(&format!(
        "{session} | grep '\"ok\":true'; ! grep $(cut -d- -f5 ann) cookies"
    ));
    // Neither stands in for the other.
    let cookie = laptop.ok("grep m.test cookies | cut -f7");
    let session_bearer = mask.apply(cookie.parse().expect("a cookie"));
    laptop.ok(&format!(
        "{} | grep 'session is not valid'",
        sign_in(&format!("$(cut -d- -f-3 ann)-{session_bearer}"), 1)
    ));
    let token_bearer: Bearer = laptop.ok("cut -d- -f4- ann").parse().expect("a token");
    laptop.ok(&format!(
        "{curl} -b __Host-muster={} -Hmuster-mask:{mask} -d '' https://m.test/session | grep '\"ok\":false'",
        mask.apply(token_bearer)
    ));
    laptop.ok("admin cluster update --session-max 30m; admin token ls | grep 'session.*minutes'");
    laptop.fails(
        "admin dashboard https://m.test.example.test/",
        "not one of this cluster",
    );
    laptop.ok("admin dashboard --qr 'https://m.test/services/a?range=day' | grep -F 'm.test/services/a?range=day#'");

    laptop.until(&format!("{ann} token create spare --role viewer"));
    laptop.fails(
        &format!("{ann} cluster update --access-allow 192.0.2.0/24"),
        "your own address",
    );
    let _stream = laptop.spawn(
        1,
        &format!("{ann} events --since 1h &>events || touch ended"),
    );
    laptop.until("test -s events");
    laptop.ok("admin cluster update --access-allow 192.0.2.0/24");
    laptop.fails(&format!("{ann} node ls"), "accepts no tokens from");
    laptop.until(&format!(
        "test -e ended; {session} -HX-Real-IP:192.0.2.1 | grep '^HTTP.* 403'"
    ));

    laptop.cluster[0].kill();
    laptop.cluster[0].restart();
    laptop.until("admin token ls | grep 'ann  *token .* ago  *root@'");
    laptop.ok(&format!(
        "admin cluster update --access-allow {}",
        laptop.hosts.address(1)
    ));
    laptop.until(&format!("{session} | grep '\"ok\":true'"));
    laptop.ok(&format!(
        "admin token rm ann 2>&1 | grep 'has created token spare'; {session} | grep '\"ok\":false'"
    ));
    laptop.ok(
        "admin dashboard; admin token rm root@$(hostname); [ $(admin token ls -q | wc -l) = 1 ]",
    );
    laptop.ok(
        "admin stack allow shop --bind /var/run/docker.sock:ro --bind /srv/shop 2>&1 | grep -c \
     'root on' | grep -x 1
        admin stack allow | grep -x 'shop --bind /srv/shop'",
    );
}

#[muster_lab::test(gate)]
fn a_link_signs_in_once_and_a_button_scales_a_service() {
    require!(hosts::present().and(command(&["curl", "--version"])));
    let laptop = Laptop::with_nodes(binary(), &Engine::Sim, 1, 1);
    laptop.ok("admin service create --detach --name web app:1");
    let _server = laptop.spawn(1, "admin dashboard --local >link");
    let link = laptop.until("grep -o 'http://.*' link");
    let (origin, code) = link.split_once("/#").expect("a link has a code");
    let post = |path: &str, body: &str| {
        let headers = format!("-H 'Origin: {origin}' -H 'Sec-Fetch-Site: same-origin'");
        format!("curl -fsS -b cookies -c cookies {headers} -d '{body}' {origin}/{path}")
    };
    let scale = post("action", r#"{"kind": "Scale", "name": "web", "number": 3}"#);
    laptop.fails(&scale, "401");
    laptop.ok(&format!("{} -D headers", post("login", code)));
    laptop.fails(&post("login", code), "401");
    // The cookie alone is not enough.
    laptop.fails(&scale, "401");
    laptop.ok(&format!(
        r#"{scale} -H "$(grep -i ^muster-mask headers | tr -d '\r')""#
    ));
    laptop.cluster[0].wait_running("web", 3);
}
