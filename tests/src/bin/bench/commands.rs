//! Duration of common commands from end to end. The figures are for orientation and have no
//! baseline.

use muster_tests::{
    daemon::{Daemon, Engine},
    engine::Images,
};

use crate::{service, spread};

const REPLICAS: usize = 20;
const UPDATE: [&str; 4] = ["--update-parallelism", "5", "--update-monitor", "100ms"];

pub(crate) fn run(binary: &str, rounds: usize) {
    let images = Images::make(&["1.0.0", "2.0.0"]);
    let old = images.name("1.0.0");
    let new = images.name("2.0.0");
    let daemon = Daemon::cluster(binary, Engine::Docker);
    let mut one = Vec::new();
    let mut many = Vec::new();
    let mut update = Vec::new();
    for _ in 0..rounds {
        one.push(service::create(&daemon, &old, 1));
        service::remove(&daemon);
        many.push(service::create(&daemon, &old, REPLICAS));
        update.push(service::update(&daemon, &new, &UPDATE));
        service::remove(&daemon);
    }
    println!("commands, from their start until the requested change is complete");
    println!(
        "  create 1                                   {}",
        spread(&one, "s")
    );
    println!(
        "  create {REPLICAS}                                  {}",
        spread(&many, "s")
    );
    println!(
        "  update {REPLICAS}, parallelism 5, monitor 100 ms   {}",
        spread(&update, "s")
    );
}
