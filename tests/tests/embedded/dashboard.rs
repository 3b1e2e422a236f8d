//! The dashboard in Chromium. The steps are in `tests/browser/dashboard.py`.

use muster_require::{command, require};
use muster_tests::{
    busybox,
    daemon::Engine,
    laptop::{Laptop, NODES, PYTHON},
};

use crate::MUSTER;

#[test]
fn the_dashboard_shows_and_changes_a_cluster_and_keeps_other_sites_out() {
    require!(
        busybox::present()
            .and(command(&["chromedriver", "--version"]))
            .and(command(&[PYTHON, "-c", "import selenium"]))
    );
    let laptop = Laptop::new(MUSTER, &Engine::Embedded, NODES);
    laptop.load_busybox(&["dashboard-test:1", "dashboard-test:2"]);
    laptop.add_token("viewer", "--role viewer --stack shop");
    assert!(laptop.browse("dashboard.py").ends_with("passed"));
}
