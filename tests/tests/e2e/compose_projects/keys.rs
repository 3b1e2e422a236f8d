//! Fixed addresses, shared aliases, shared volumes, and the addresses of clients under `muster up`.

use std::{fs, net::Ipv4Addr};

use muster_lab::{command::shell, require};
use muster_tests::{busybox, engine, knot, laptop::Laptop};
use serde_json::json;

use super::{QUICK, in_project, laptop};

/// `dns` comes last, and the subnet is so small that its address would otherwise be taken by then.
const ADDRESSES: &str = r#"
services:
  a: {<<: *app, networks: {default: {aliases: [pool]}}}
  b: {<<: *app, extra_hosts: ["fixed:172.30.0.2"], networks: {default: {aliases: [pool]}}}
  dns:
    <<: *app
    hostname: resolver
    depends_on: [a, b]
    networks: {default: {ipv4_address: 172.30.0.2}}
networks: {default: {ipam: {config: [{subnet: 172.30.0.0/28}]}}}
"#;

#[muster_lab::test(full(embedded), release(docker))]
fn a_fixed_address_leads_to_its_service_and_an_alias_to_two() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", &format!("{QUICK}{ADDRESSES}"));
    in_project(&laptop, "admin up");
    laptop.until("admin exec shop_b timeout 3 wget -qO- fixed | grep resolver");
    laptop.until("[ $(admin exec shop_dns nslookup -type=a pool. | grep -c '^Name:') = 2 ]");
    laptop.fails(
        "cd shop; admin up -p staging",
        "a subnet exists once in a cluster",
    );
    laptop.fails(
        "admin service create -q --name thief --network shop_default \
         --label muster.address.shop_default=172.30.0.2 app:1 serve",
        "service shop_dns has the address 172.30.0.2",
    );
}

/// The replicas of `client` run on all nodes, so one of them shares the node of `dns`.
const RESOLVER: &str = r#"
services:
  dns:
    <<: *app
    image: resolver:1
    command: [sh, -c, "serve & exec /lib/ld-linux* --library-path /lib /bin/knotd -c /etc/knot.conf"]
    networks: {default: {ipv4_address: 172.30.0.254}}
  client:
    <<: *app
    dns: [172.30.0.254]
    networks: {default: {ipv4_address: 172.30.0.248}}
    deploy: {replicas: 3, update_config: {monitor: 1ms}}
networks: {default: {ipam: {config: [{subnet: 172.30.0.0/24}]}}}
"#;

/// The address of the name `who.test` is that of the client.
const KNOT_CONFIG: &str = "
server:
  listen: 0.0.0.0@53
  rundir: /tmp
database:
  storage: /tmp
zone:
  - domain: who.test
    file: /etc/who.zone
    module: mod-whoami
";
const KNOT_ZONE: &str = "$TTL 1\n@ SOA ns ops 1 3600 3600 86400 1\n@ NS ns\n";
const WHO_SCRIPT: &str = "#!/bin/sh\necho; echo $REMOTE_ADDR\n";

/// Loads an image with this machine's Knot DNS, because busybox has no server for UDP.
fn load_resolver(laptop: &Laptop) {
    let mut files = busybox::ImageFiles::default()
        .directory("lib", 0)
        .directory("tmp/cgi-bin", 0)
        .file("tmp/cgi-bin/who", 0o755, WHO_SCRIPT.as_bytes())
        .file("etc/knot.conf", 0o644, KNOT_CONFIG.as_bytes())
        .file("etc/who.zone", 0o644, KNOT_ZONE.as_bytes());
    let program = shell("command -v knotd", &[]).expect("Knot DNS is installed");
    let program = program.trim();
    files = files.file("bin/knotd", 0o755, &fs::read(program).expect("a program"));
    let libraries = shell(r#"ldd "$1" | grep -o '/[^ ]*'"#, &[program]).expect("ldd runs");
    for path in libraries.lines() {
        let (_, name) = path.rsplit_once('/').expect("an absolute path");
        let content = fs::read(path).expect("a library");
        files = files.file(&format!("lib/{name}"), 0o755, &content);
    }
    let image = files.into_image("resolver:1", &json!({}));
    let archive = image.archive("resolver:1").expect("an archive");
    fs::write(laptop.home().join("resolver.tar"), archive).expect("a file");
    laptop.ok("for socket in $SOCKET0 $SOCKET1 $SOCKET2; do muster -H $socket image load resolver.tar; done");
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_fixed_address_serves_dns_and_is_the_source_of_connections_on_every_node() {
    require!(busybox::present().and(knot::present()));
    let laptop = laptop(&engine::real());
    load_resolver(&laptop);
    laptop.write("shop/compose.yml", &format!("{QUICK}{RESOLVER}"));
    in_project(&laptop, "admin up; [ $(hosts_of client) = 3 ]");
    for slot in 1..=3 {
        let exec = format!("admin exec shop_client.{slot}");
        laptop.until(&format!(
            "{exec} nslookup -type=a who.test. | grep '^Name:'"
        ));
        laptop.until(&format!(
            "{exec} nslookup -type=a who.test. 172.30.0.254 | grep -x 'Address: 172.30.0.248'"
        ));
        for server in ["dns", "tasks.dns"] {
            let seen = laptop.until(&format!("{exec} timeout 3 wget -qO- {server}/cgi-bin/who"));
            assert_eq!(client_in(&seen), Ipv4Addr::new(172, 30, 0, 248), "{server}");
        }
    }
}

const VOLUMES: &str = r#"
services:
  store: {<<: *app, image: "store:1", volumes: ["bound:/bound", "/unnamed", "./conf:conf:ro"]}
  writer: {<<: *app, user: ":", dns_search: "", volumes_from: [store]}
  reader: {<<: *app, volumes_from: ["writer:ro"]}
volumes:
  bound: {driver_opts: {type: none, o: bind, device: ./data}}
"#;

#[muster_lab::test(full(embedded), release(docker))]
fn volumes_from_shares_every_kind_of_mount_from_a_laptop() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", &format!("{QUICK}{VOLUMES}"));
    in_project(
        &laptop,
        r#"mkdir conf; echo 0 >conf/a
        if up --no-deps writer >said; then false; fi; grep 'deploy shop_store first' said
        up; [ $(hosts_of '') = 1 ]
        admin exec shop_writer sh -c 'echo 1 | tee /bound/a /unnamed/a /store/a'
        for service in store reader; do has $service 'cat /conf/a /bound/a /unnamed/a /store/a' '0 1 1 1'; done
        has reader 'touch /store/b /bound/b 2>&1 | grep -c Read-only' 2
        tasks=$(admin stack ps -q shop); up; up --no-deps reader; [ "$(admin stack ps -q shop)" = "$tasks" ]"#,
    );
    laptop.fails("cd shop; admin up --scale writer=2", "muster.shares_data");
}

const CLIENTS: &str = r#"
services:
  mail:
    <<: *app
    command:
      - sh
      - -c
      - |
        mkdir /tmp/cgi-bin; printf '#!/bin/sh\necho; echo $$REMOTE_ADDR' >/tmp/cgi-bin/who
        chmod +x /tmp/cgi-bin/who; exec serve
    ports: ["2525:80", {target: 80, published: 2526, mode: host}]
  turn: {<<: *app, ports: ["20000-21023:20000-21023/udp"]}
networks:
  default: {enable_ipv6: true, ipam: {config: [{subnet: 172.29.1.0/24}, {subnet: "fd00:29::/64"}]}}
"#;

/// Reads the response of `who`. busybox writes an IPv4 address like `[::ffff:192.0.2.1]`.
fn client_in(response: &str) -> Ipv4Addr {
    let address = response.trim().trim_matches(['[', ']']);
    let address = address.trim_start_matches("::ffff:");
    address.parse().expect(response)
}

#[muster_lab::test(full(embedded), release(docker))]
fn no_client_appears_as_a_member_of_the_network() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    // The last host is the laptop.
    for host in 0..4 {
        let script = format!("ip address add fd00::{}/64 dev eth0 nodad", host + 1);
        let output = laptop.shell(host, &script).output().expect("bash runs");
        assert!(output.status.success(), "{script}: {output:?}");
    }
    laptop.write("shop/compose.yml", &format!("{QUICK}{CLIENTS}"));
    let said = in_project(&laptop, "admin up");
    assert!(
        said.contains(":20000-21023 (ports 20000-21023/udp)"),
        "{said}"
    );
    let laptop_address = laptop.hosts.address(3).to_string();
    for node in 0..3 {
        let ipv6 = format!("[fd00::{}]", node + 1);
        let seen = laptop.until(&format!("curl -gsfm 5 {ipv6}:2525/cgi-bin/who"));
        assert!((240..248).contains(&client_in(&seen).octets()[0]), "{seen}");
        let seen = laptop.until(&format!("curl -sfm 5 $HOST{node}:2525/cgi-bin/who"));
        assert_eq!(client_in(&seen).to_string(), laptop_address);
        laptop.ok(&format!("! curl -gsm 5 {ipv6}:2526"));
    }

    // Replies to a substitute cannot leave an internal network. Outside of a project, the gateway takes its place.
    laptop.ok("admin network create --internal closed
        admin service create -q --name plain --network closed -p 2527:80 app:1 serve");
    laptop.until("curl -gsfm 5 [fd00::1]:2527");
}
