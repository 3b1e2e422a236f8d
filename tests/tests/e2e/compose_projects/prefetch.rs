//! Nodes fetch the images of a deployment's later steps while earlier ones run.

use muster_lab::require;
use muster_tests::{busybox, engine, laptop::NODES};
use serde_json::json;

use super::laptop;

/// `api` never becomes ready, so the step of `web` never starts.
const WAITING: &str = r#"
services:
  api: {image: "app:1", healthcheck: {test: "exit 1", start_period: 1h}}
  web: {image: "later:1", depends_on: [api], deploy: {mode: global}}
"#;

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn a_node_fetches_an_image_before_its_step_starts() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    let config = json!({});
    let image = busybox::ImageFiles::default().into_image("later:1", &config);
    let archive = image.archive("later:1").expect("an archive");
    std::fs::write(laptop.home().join("later.tar"), archive).expect("a file");
    laptop.write("compose.yml", WAITING);
    laptop.ok("admin image push --archive later.tar later:1
        muster -H $SOCKET2 image ls --quiet >before");
    // Even with `--detach`, the command waits until all steps have begun.
    let _deployment = laptop.spawn(NODES, "admin stack deploy -c compose.yml shop");
    laptop.until("muster -H $SOCKET2 image ls --quiet | grep -vxFf before");
    let services = laptop.ok("admin service ls");
    assert!(!services.contains("shop_web"), "{services}");
}
