//! `muster up` and `stack deploy` give one file different meanings, so a project's stack has only the first.

use muster_lab::require;
use muster_tests::{
    binary,
    busybox::{self, ImageFiles},
    daemon::Engine,
    engine,
    laptop::Laptop,
    released::{self, ReleasedBinary},
};

use super::{QUICK, in_project, laptop};
use crate::delivery::BUILDAH;

const REJECTION: &str = "stack shop comes from `muster up`";

#[muster_lab::test(gate)]
fn stack_deploy_rejects_the_stack_of_a_project() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    laptop.write("other.yml", &format!("{QUICK}\nservices: {{other: *app}}"));
    for service in ["*app", "{image: 'app:1', x-muster: {schedule: '@yearly'}}"] {
        let file = format!("{QUICK}\nservices: {{web: {service}}}");
        laptop.write("compose.yml", &file);
        // A project can continue a stack of `stack deploy`.
        laptop.ok("admin stack deploy -c compose.yml shop; admin up -p shop");
        let history = "admin stack history shop | cut -d' ' -f1";
        let revisions = laptop.ok(history);
        for flags in [
            "-c compose.yml",
            "-c compose.yml --dry-run",
            "-c other.yml --prune",
        ] {
            laptop.fails(&format!("admin stack deploy {flags} shop"), REJECTION);
        }
        assert_eq!(laptop.ok(history), revisions);
        laptop.ok("admin stack deploy -c other.yml other; admin up -p shop; admin down -p shop");
    }
}

#[muster_lab::test(gate)]
fn stack_deploy_says_that_it_built_nothing() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    let services = "services: {web: {build: .}, api: {<<: *app, build: .}}";
    laptop.write("compose.yml", &format!("{QUICK}\n{services}"));
    let said = laptop.fails(
        "admin stack deploy --dry-run -c compose.yml shop",
        "the cluster has no image shop_web; add --build",
    );
    for key in ["api", "web"] {
        let warning = format!("nothing was built: service {key} has build:");
        assert!(said.contains(&warning), "{said}");
    }
    laptop.fails("admin up --no-build -p shop", "leave --no-build out");
}

const BUILT: &str = "
services:
  web:
    build: .
    restart: always
    volumes: ['./site.conf:/site.conf:ro']
    deploy: {update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}}
";
const DOCKERFILE: &str =
    "FROM scratch\nADD root.tar /\nCOPY version /\nENV PATH=/bin\nCMD [\"serve\"]\n";

/// Returns the command with which the manual's pipeline for GitLab deploys.
fn recipe() -> &'static str {
    let lines = include_str!("../../../../docs/ci.md").lines();
    let command = lines
        .filter_map(|line| line.trim().strip_prefix("- "))
        .find(|line| line.starts_with("muster up ") && !line.contains("--dry-run"));
    command.expect("the manual has a CI job")
}

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn the_ci_job_of_the_manual_ships_the_code_and_the_files_of_its_checkout() {
    require!(busybox::present().and_then(|()| require::command(&["buildah", "--version"])));
    let release = require!(ReleasedBinary::of(released::V0_3));
    let laptop = laptop(&engine::real());
    let image = ImageFiles::default().into_image("box:1", &serde_json::json!({}));
    std::fs::write(laptop.home().join("shop/root.tar"), &image.layer).expect("a file");
    laptop.write("shop/compose.yml", BUILT);
    laptop.write("shop/Dockerfile", DOCKERFILE);
    laptop.ok(&format!(
        "{BUILDAH}; cd shop; echo 1 | tee version site.conf; admin up"
    ));

    // The checkout has the name of the repository, and not that of the stack.
    laptop.ok("cp -r shop checkout; echo 2 | tee checkout/{version,site.conf}");
    let job = format!(
        "{BUILDAH}; export MUSTER_HOST=https://$HOST0:7443 MUSTER_TOKEN=$(<ci); cd checkout"
    );
    let images = "admin image ls --cluster -q";
    let images_before = laptop.ok(images);
    laptop.fails(
        &format!("{job}; muster stack deploy --build -c compose.yml shop"),
        REJECTION,
    );
    assert_eq!(laptop.ok(images), images_before);
    // The managers reject it too. Without the mount, the token needs no grant.
    let old_client = release.path();
    let old_client = old_client.display();
    laptop.fails(
        &format!("{job}; grep -v volumes compose.yml | {old_client} stack deploy -c - shop"),
        REJECTION,
    );

    laptop.ok(&format!("{job}; {}", recipe()));
    in_project(&laptop, "has web 'cat /version /site.conf' '2 2'");
    in_project(
        &laptop,
        "admin stack rollback shop; has web 'cat /version /site.conf' '1 1'",
    );
}
