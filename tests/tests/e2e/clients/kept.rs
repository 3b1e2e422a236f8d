//! The daemon caches its responses, and serializes only changed objects again. Clients must not notice it.

use std::os::unix::net::UnixStream;

use muster_lab::wait;
use muster_tests::{
    binary,
    daemon::{Daemon, Engine},
};

use super::{docker_socket, http};

const STEPS: [&str; 14] = [
    "network create old",
    "network create new",
    "service create --quiet --update-monitor 100ms --rollback-monitor 100ms --name web --replicas \
     3 --network old shop:1",
    "service create --quiet --update-monitor 100ms --rollback-monitor 100ms --name other --mode \
     global --network old shop:1",
    "service update --quiet --env-add A=1 web",
    "service scale web=5",
    "service update --quiet --network-rm old --network-add new web",
    "service rollback --quiet web",
    "service update --quiet --network-rm old --network-add new web",
    "service rm other",
    "network rm old",
    "network create old",
    "service update --label-add a=b web",
    "service scale web=1",
];

#[muster_lab::test(full)]
fn cached_responses_equal_new_ones() {
    let daemon = Daemon::cluster(binary(), Engine::Sim);
    let get = |path: &str| {
        let stream = UnixStream::connect(docker_socket(&daemon)).expect("the daemon listens");
        http::get(stream, path)
    };
    for (step, version) in STEPS.into_iter().zip(42..) {
        daemon.ok(&step.split(' ').collect::<Vec<_>>());
        for path in ["tasks", "services", "services?status=1"] {
            // Tasks may change between both responses.
            wait::until("the responses to be the same", || {
                // Nothing has been cached for a version that nobody has requested.
                let [kept, new] = [41, version].map(|minor| get(&format!("/v1.{minor}/{path}")));
                let differs = || format!("{path} after {step:?}:\n{kept:#}\nand\n{new:#}");
                (kept == new).then_some(()).ok_or_else(differs)
            });
        }
    }
}
