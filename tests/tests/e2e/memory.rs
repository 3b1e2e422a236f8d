//! Reservations and the memory of the host, in the kernel. `tests/hosts` checks `memory.low`.

use muster_lab::require;
use muster_tests::{binary, busybox, engine, laptop::Laptop, next_steps};

/// Reads a file of the cgroup of the service `kept`, or of its parent, with the name that this kernel has for it.
const READ: &str = r#"
value() {
    local groups=/proc/$(pgrep -xf 'sleep 4711')/cgroup
    if grep -q :memory: $groups; then cat /sys/fs/cgroup/$1$(grep "[:,]$1[:,]" $groups | cut -d: -f3)/$2
    else cat /sys/fs/cgroup$(cut -d: -f3 $groups)/$3; fi
}
limit() { echo $((($(value memory ../memory.{limit_in_bytes,max}) >> 20) + 1)); }
total=$(($(admin node inspect -f '{{.Description.Resources.MemoryBytes}}' self) >> 20))
"#;

#[muster_lab::test(full(embedded, docker), lease = 15)]
fn tasks_get_their_reservations_and_leave_the_host_its_memory() {
    require!(busybox::present());
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.load_busybox(&["app:1"]);
    laptop.ok(
        "admin service create -q --name kept --reserve-memory 64m --reserve-cpu 0.5 \
        --update-monitor 1ms app:1 sleep 4711",
    );
    let process = laptop.ok("pgrep -xf 'sleep 4711'");
    let until = |script: &str| laptop.until(&format!("{READ}set -x; {script}"));
    until("value cpu cpu.{shares,weight} | grep -Ex '1536|150'");
    until("(( total - $(limit) >= 256 && total - $(limit) <= 1025 ))");
    laptop.ok("admin service update -q --reserve-memory 32m --reserve-cpu 0 kept");
    until("value cpu cpu.{shares,weight} | grep -Ex '1024|100'");

    let keep = |size: &str| format!("{READ}admin node update --system-memory {size} self");
    laptop.fails(&keep("$((total + 1))m"), "would leave none for tasks");
    laptop.fails(&keep("$((total - 16))m"), "reserve 32MiB");
    laptop.fails(&keep("512"), "less than 1MiB");
    laptop.ok(&keep("$((total - 200))m"));
    laptop.ok("admin node update --label-add other=setting self");
    until("[ $(limit) = 200 ]");
    laptop.ok(
        "admin service create -d --name greedy --restart-condition none app:1 tail /dev/zero
        admin service create -d --name large --reserve-memory 190m app:1",
    );
    until("admin service ps --no-trunc greedy | grep 'out of memory.*together have reached'");
    until("admin service ps --no-trunc large | grep 'too little memory'");

    // The tasks use more than the new limit.
    laptop.ok("admin service rm greedy large; admin exec kept dd if=/dev/zero of=/dev/shm/a bs=1M count=60");
    laptop.ok(&keep("$((total - 40))m"));
    until("(admin status || true) | grep 'use nearly all of the 40'");
    until("[ $(limit) = 200 ]");
    next_steps::problem(&laptop.cluster, "memory-low")
        .fill("SIZE", "auto")
        .follow("--system-memory");
    until("admin status; (( total - $(limit) <= 1025 ))");
    assert_eq!(laptop.ok("pgrep -xf 'sleep 4711'"), process);
}
