//! The dashboard at the access host. `tests/browser/bench.py` takes the figures.

use muster_tests::{daemon::Engine, laptop::Laptop};

pub(crate) fn run(binary: &str, services: u64) {
    println!("{services} services; this takes about three minutes");
    println!(
        "{}",
        Laptop::new(binary, &Engine::Sim, 1).browse(&format!("bench.py {services}"))
    );
    let laptop = Laptop::new(binary, &Engine::Embedded, 1);
    laptop.load_busybox(&["bench:1"]);
    println!("{}", laptop.browse("bench.py 0"));
}
