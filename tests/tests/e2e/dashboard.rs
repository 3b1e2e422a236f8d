//! The dashboard with curl and in Chromium. The browser's steps are in `tests/browser/dashboard.py`.

use muster_lab::{hosts, require, require::command};
use muster_tests::{
    binary, busybox,
    daemon::Engine,
    laptop::{Laptop, NODES, PYTHON},
};

#[muster_lab::test(full(embedded), minutes = 15, alone)]
fn the_dashboard_shows_and_changes_a_cluster_and_keeps_other_sites_out() {
    require!(
        busybox::present()
            .and(command(&["chromedriver", "--version"]))
            .and(command(&[PYTHON, "-c", "import selenium"]))
    );
    let laptop = Laptop::new(binary(), &Engine::Embedded, NODES);
    laptop.load_busybox(&["dashboard-test:1", "dashboard-test:2"]);
    laptop.add_token("viewer", "--role viewer --stack shop");
    assert!(laptop.browse("dashboard.py").ends_with("passed"));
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
    laptop.ok(&post("login", code));
    laptop.fails(&post("login", code), "401");
    laptop.ok(&scale);
    laptop.cluster[0].wait_running("web", 3);
}
