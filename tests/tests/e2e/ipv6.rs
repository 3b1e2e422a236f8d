//! IPv6 for clients and between nodes, and the addresses on which ports open.

use muster_lab::require;
use muster_tests::{
    binary, busybox, engine,
    knot::{self, Knot},
    laptop::Laptop,
    released::{self, ReleasedBinary},
};

const CREATE: &str = "admin service create -q --init --name web --constraint node.role==manager \
                      --route a.test:80 -p 8000:80";

fn on(laptop: &Laptop, host: usize, script: &str) {
    let output = laptop.shell(host, script).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
}

/// A manager, a worker and the laptop, at `fd00::1` to `fd00::3`.
fn start(binary: &str) -> Laptop {
    let laptop = Laptop::with_nodes(binary, &engine::real(), 2, 1);
    laptop.load_busybox(&["app:1"]);
    (0..3).for_each(|host| {
        on(
            &laptop,
            host,
            &format!("ip address add fd00::{}/64 dev eth0 nodad", host + 1),
        )
    });
    laptop
}

/// Waits until exactly these of the ports of routes, nodes and the service are open.
fn wait_open(laptop: &Laptop, ip: &str, ports: &str) {
    laptop.until(&format!(
        "open=$(for port in 443 7377 8000; do if (: >/dev/tcp/{ip}/$port); then echo $port; fi; done | xargs)
        echo $open; [ \"$open\" = '{ports}' ]"
    ));
    let host = if ip.contains(':') {
        format!("[{ip}]")
    } else {
        ip.to_owned()
    };
    if ports.contains("443") {
        laptop.until(&format!(
            "curl -skfm 5 --connect-to ::{host}: https://a.test/; curl -sfm 5 {host}:8000"
        ));
    }
}

fn restart_worker(laptop: &mut Laptop, flags: &[&str]) {
    laptop.cluster[1].stop();
    laptop.cluster[1].install(binary().as_ref());
    flags
        .iter()
        .for_each(|flag| laptop.cluster[1].add_flag(flag));
    laptop.cluster[1].restart();
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_new_cluster_serves_both_families_at_the_addresses_for_clients() {
    require!(busybox::present());
    let mut laptop = start(binary());
    laptop.ok(&format!(
        "{CREATE} --route b.test:80,allow=fd00::3 -p 0.0.0.0:8001:80 app:1 serve"
    ));
    wait_open(&laptop, "fd00::2", "443 7377 8000");
    wait_open(&laptop, "$HOST1", "443 7377 8000");
    laptop.until("curl -skf --connect-to ::[fd00::2]: https://b.test/");
    laptop.ok("curl -sk --connect-to ::$HOST1: https://b.test/ | grep 'not allowed'");
    laptop.ok("curl -sf $HOST1:8001; ! curl -s [fd00::2]:8001");

    let listen = format!("--listen-addr={}", laptop.hosts.address(1));
    restart_worker(&mut laptop, &[&listen, "--publish-addr=fd00::2"]);
    wait_open(&laptop, "fd00::2", "443 8000");
    wait_open(&laptop, "$HOST1", "7377");
}

#[muster_lab::test(full(embedded))]
fn an_upgraded_node_gets_ipv6_and_its_record_only_on_request() {
    require!(busybox::present().and(knot::present()));
    let release = require!(ReleasedBinary::of(released::BEFORE_PROVENANCE));
    let mut laptop = start(release.path().to_str().expect("UTF-8"));
    laptop.ok(&format!("{CREATE} app:1 serve; ln -sf {} muster", binary()));
    laptop.cluster.upgrade_at_once(binary().as_ref());
    laptop.until("admin node update --public-addr $HOST1,fd00::2 $HOST1");
    let knot = Knot::start(&laptop.hosts, 2, "a.test", None);
    knot.add_to(&laptop.cluster[0]);
    laptop.fails("admin address add a.test", "fd00::2 is unconfirmed");
    assert!(knot.values("@", "AAAA").is_empty());
    wait_open(&laptop, "$HOST1", "443 7377 8000");
    wait_open(&laptop, "fd00::2", "");
    restart_worker(&mut laptop, &["--publish-addr=::"]);
    wait_open(&laptop, "fd00::2", "443 8000");
    wait_open(&laptop, "$HOST1", "443 7377 8000");
    knot.wait_for("@", "AAAA", &["fd00::2"]);
}

#[muster_lab::test(full(embedded), release(docker))]
fn hosts_without_ipv4_form_a_cluster_without_flags() {
    require!(busybox::present());
    let mut laptop = start(binary());
    laptop.ok("muster -H $SOCKET1 leave --force; admin leave --force");
    // The laptop forwards nothing.
    (0..2).for_each(|host| {
        on(
            &laptop,
            host,
            "ip -4 address flush dev eth0; ip route add default via fd00::3",
        )
    });
    laptop.cluster[0].init();
    let join = "muster -H $SOCKET1 join --token $(admin join-token -q worker) [fd00::1]:7377";
    laptop.ok(join);
    laptop.cluster[1].note_cluster();
    laptop.load_busybox(&["app:1"]);
    laptop.ok(&format!(
        "admin network create net; {CREATE} --network net app:1 serve
        admin service create -q --init --name client --constraint node.role==worker --network net app:1 serve"
    ));
    wait_open(&laptop, "fd00::2", "443 7377 8000");
    laptop.until("admin exec client timeout 5 wget -qO- web; admin status");
    laptop.ok("(admin doctor || true) | grep 'containers reach nothing'; muster -H $SOCKET1 leave --force");
    restart_worker(&mut laptop, &["--listen-addr=0.0.0.0"]);
    laptop.fails(join, "start it with --listen-addr '[::]:7377'");
}

#[muster_lab::test(full(embedded), release(docker))]
fn an_internal_network_has_no_way_to_its_host() {
    require!(busybox::present());
    let laptop = start(binary());
    laptop.ok("admin cluster update --allow-privileges security-opt");
    laptop.ok(&format!(
        "admin network create --internal net; {CREATE} --network net --cap-add NET_RAW \
         --security-opt systempaths=unconfined app:1 serve
         admin exec web sysctl -w net.ipv6.conf.eth0.disable_ipv6=0"
    ));
    // Only the container itself responds to the address of all nodes on the link.
    let ping = "admin exec web busybox ping6 -c 4 -I eth0 ff02::1";
    let senders = laptop.until(&format!("{ping} | grep -o 'from [^ ]*' | sort -u"));
    assert_eq!(senders.lines().count(), 1, "{senders}");
}
