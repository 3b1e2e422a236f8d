//! Fixed addresses, shared aliases, shared volumes, and the addresses of clients under `muster up`.

use std::net::Ipv4Addr;

use muster_lab::require;
use muster_tests::{busybox, engine};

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
    laptop.until("admin exec shop_b wget -T 2 -qO- fixed | grep resolver");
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
        r#"mkdir conf; echo 0 >conf/a; up
        admin exec shop_writer sh -c 'echo 1 | tee /bound/a /unnamed/a /store/a'
        for service in store reader; do has $service 'cat /conf/a /bound/a /unnamed/a /store/a' '0 1 1 1'; done
        has reader 'touch /store/b /bound/b 2>&1 | grep -c Read-only' 2
        tasks=$(admin stack ps -q shop); up; [ "$(admin stack ps -q shop)" = "$tasks" ]"#,
    );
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
    ports: ["2525:80", {target: 80, published: 2526, mode: host}, "49152-49351:49152-49351/udp"]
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
    in_project(&laptop, "admin up");
    let laptop_address = laptop.hosts.address(3).to_string();
    for node in 0..3 {
        let ipv6 = format!("[fd00::{}]", node + 1);
        let seen = laptop.until(&format!("curl -gsfm 5 {ipv6}:2525/cgi-bin/who"));
        assert!((240..248).contains(&client_in(&seen).octets()[0]), "{seen}");
        let seen = laptop.until(&format!("curl -sfm 5 $HOST{node}:2525/cgi-bin/who"));
        assert_eq!(client_in(&seen).to_string(), laptop_address);
        laptop.ok(&format!("! curl -gsm 5 {ipv6}:2526"));
    }
}
