//! Projects that include a file with a `name` of its own.

use muster_lab::require;
use muster_tests::{
    binary, busybox,
    daemon::Engine,
    engine,
    laptop::{Laptop, NODES},
    released::{self, ReleasedBinary},
};

use super::{QUICK, with_images_and_token};

const LIBRARY: &str = "
name: lib
services: {db: {<<: *app, volumes: ['db:/db']}}
volumes: {db: }";

/// Writes the projects `prod` and `staging`, which both include `lib`.
fn write_projects(laptop: &Laptop) {
    laptop.ok("mkdir lib prod staging");
    laptop.write("lib/compose.yaml", &format!("{QUICK}{LIBRARY}"));
    for stage in ["prod", "staging"] {
        let file = format!(
            "{QUICK}\ninclude: [../lib/compose.yaml]\nservices: {{web: {{<<: *app, environment: [STAGE={stage}]}}}}"
        );
        laptop.write(&format!("{stage}/compose.yaml"), &file);
    }
}

fn services(laptop: &Laptop) -> String {
    laptop.ok("admin service ls --format '{{.Name}}' | sort | xargs")
}

#[muster_lab::test(gate)]
fn projects_that_include_one_file_are_separate_stacks() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    write_projects(&laptop);
    laptop.ok("for project in lib prod staging; do (cd $project; admin up); done");
    assert_eq!(
        services(&laptop),
        "lib_db prod_db prod_web staging_db staging_web"
    );
    laptop.ok("cd staging; admin down");
    assert_eq!(services(&laptop), "lib_db prod_db prod_web");
}

#[muster_lab::test(gate)]
fn a_stack_under_the_included_name_is_found_after_the_project_has_changed() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    write_projects(&laptop);
    laptop.ok("cd prod; admin up -p lib; sed -i 's/web:/site:/' compose.yaml");
    laptop.fails("cd prod; admin up", "`-p lib` to continue");
    laptop.fails("cd prod; admin down", "`-p lib` to remove");
    assert_eq!(services(&laptop), "lib_db lib_web");
    laptop.ok("cd prod; admin down -p lib; admin down");
    assert_eq!(services(&laptop), "");
}

#[muster_lab::test(gate)]
fn another_project_in_a_directory_of_the_same_name_does_not_hide_the_included_name() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    write_projects(&laptop);
    laptop.ok("mkdir -p other/prod");
    let services_of_other = "services: {web: {<<: *app, volumes: ['db:/db']}}\nvolumes: {db: }";
    laptop.write(
        "other/prod/compose.yaml",
        &format!("{QUICK}\n{services_of_other}"),
    );
    laptop.ok("(cd prod; admin up -p lib); cd other/prod; admin up");
    laptop.fails("cd prod; admin up", "`-p lib` to continue");
    laptop.fails("cd prod; admin down", "`-p lib` to remove");
    assert_eq!(services(&laptop), "lib_db lib_web prod_web");

    // Only the volume is left of the other project.
    laptop.ok("cd other/prod; admin down");
    laptop.fails("cd prod; admin up", "`-p lib` to continue");
}

#[muster_lab::test(gate)]
fn the_context_of_an_included_file_is_not_dropped_unnoticed() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    write_projects(&laptop);
    laptop.ok("cd prod; admin up; printf '\\nx-muster: {context: other}' >>../lib/compose.yaml");
    for command in ["up", "down", "down -p prod"] {
        laptop.fails(&format!("cd prod; admin {command}"), "x-muster.context");
    }
    assert_eq!(services(&laptop), "prod_db prod_web");
}

#[muster_lab::test(full(embedded), lease = 15)]
fn a_stack_that_got_the_included_name_is_not_left_behind_after_the_upgrade() {
    require!(busybox::present());
    let release = require!(ReleasedBinary::of(released::V0_3));
    let old = release.path();
    let old = old.to_str().expect("UTF-8");
    let mut laptop = with_images_and_token(Laptop::new(old, &engine::real(), 1));
    write_projects(&laptop);
    laptop.ok("cd prod; admin up; admin exec lib_db sh -c 'echo orders >/db/rows'");
    laptop.ok(&format!("ln -sf {} muster", binary()));
    for node in (0..NODES).rev() {
        laptop.fails("cd prod; admin up", "`-p lib` to continue");
        laptop.cluster[node].stop();
        laptop.cluster[node].install(binary().as_ref());
        laptop.cluster[node].restart();
        laptop.cluster.wait_ready(0);
    }
    let said = laptop.until("cd prod; admin up -p lib 2>&1");
    assert!(said.contains("revision 1 is unchanged"), "{said}");

    // Only the volume is left of the stack.
    laptop.fails(
        "cd prod; admin down -p lib; admin up",
        "`-p lib` to continue",
    );
    laptop.ok("cd prod; admin up -p lib");
    assert_eq!(laptop.ok("admin exec lib_db cat /db/rows"), "orders");

    laptop.fails("cd staging; admin up", "`-p staging` for a separate");
    laptop.ok("cd staging; admin up -p staging; admin up");
    assert_eq!(services(&laptop), "lib_db lib_web staging_db staging_web");
}

#[muster_lab::test(gate)]
fn a_copy_under_its_directory_name_is_not_mistaken_for_the_default_name() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    laptop.ok("mkdir prod staging");
    let project = "name: ${COMPOSE_PROJECT_NAME:-prod}
services: {db: {<<: *app, volumes: ['db:/db']}}
volumes: {db: }";
    for stage in ["prod", "staging"] {
        laptop.write(
            &format!("{stage}/compose.yaml"),
            &format!("{QUICK}\n{project}"),
        );
    }
    // Version 0.3 has named both stacks after their directories.
    laptop.ok("cd staging; admin up -p staging");
    laptop.fails("cd staging; admin up", "`-p staging` to continue");
    laptop.ok("cd prod; admin up");
    for command in ["up", "stop", "down --volumes"] {
        laptop.fails(&format!("cd staging; admin {command}"), "`-p staging`");
    }
    assert_eq!(services(&laptop), "prod_db staging_db");

    // Only the volume is left of the copy.
    laptop.ok("cd staging; admin down -p staging");
    for command in ["up", "down --volumes"] {
        laptop.fails(&format!("cd staging; admin {command}"), "`-p staging`");
    }
    laptop.ok("cd staging; echo COMPOSE_PROJECT_NAME=staging >.env; admin up");
    assert_eq!(services(&laptop), "prod_db staging_db");
}
