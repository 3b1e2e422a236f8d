//! The tests of `e2e` with real containers, on the embedded engine. The name of this binary chooses
//! the engine.

#[path = "../e2e/at_most_one.rs"]
mod at_most_one;
#[path = "../e2e/backups.rs"]
mod backups;
#[path = "../e2e/cleanup.rs"]
mod cleanup;
#[path = "../e2e/compatibility.rs"]
mod compatibility;
#[path = "../e2e/connections.rs"]
mod connections;
#[path = "../e2e/containers.rs"]
mod containers;
#[path = "../e2e/crash.rs"]
mod crash;
#[path = "../e2e/daemon_restarts.rs"]
mod daemon_restarts;
#[path = "../e2e/database.rs"]
mod database;
#[path = "../e2e/delivery.rs"]
mod delivery;
#[path = "../e2e/docker_engine_api.rs"]
mod docker_engine_api;
#[path = "../e2e/docker_socket.rs"]
mod docker_socket;
#[path = "../e2e/exec.rs"]
mod exec;
#[path = "../e2e/images.rs"]
mod images;
#[path = "../e2e/interrupted_operations.rs"]
mod interrupted_operations;
#[path = "../e2e/jobs.rs"]
mod jobs;
#[path = "../e2e/names.rs"]
mod names;
#[path = "../e2e/network_faults.rs"]
mod network_faults;
#[path = "../e2e/networks.rs"]
mod networks;
#[path = "../e2e/options.rs"]
mod options;
#[path = "../e2e/pinning.rs"]
mod pinning;
#[path = "../e2e/ports.rs"]
mod ports;
#[path = "../e2e/power.rs"]
mod power;
#[path = "../e2e/reboot.rs"]
mod reboot;
#[path = "../e2e/recovered_containers.rs"]
mod recovered_containers;
#[path = "../e2e/registries.rs"]
mod registries;
#[path = "../e2e/requests.rs"]
mod requests;
#[path = "../e2e/rollout.rs"]
mod rollout;
#[path = "../e2e/routes.rs"]
mod routes;
#[path = "../e2e/secrets.rs"]
mod secrets;
#[path = "../e2e/shop.rs"]
mod shop;
#[path = "../e2e/stacks.rs"]
mod stacks;
#[path = "../e2e/surviving_containers.rs"]
mod surviving_containers;
#[path = "../e2e/volumes.rs"]
mod volumes;

mod acme;
mod backup_faults;
mod dashboard;
mod disaster;
mod doctor;
mod engine_api;
mod notifications;
mod readme;
mod remote;
mod roles;
mod shutdown;

/// The binary under test.
const MUSTER: &str = env!("CARGO_BIN_EXE_muster-under-test");
