//! Sends the same messages through a route, nginx, Caddy and Traefik, to the same server.

use muster_lab::require;
use muster_tests::{binary, engine, laptop::Laptop, shop};

#[muster_lab::test(full(embedded))]
fn a_route_passes_what_its_peers_pass() {
    require!(shop::present());
    require!(require::command(&[
        "sh",
        "-c",
        "nginx -v && caddy version && traefik version"
    ]));
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 2, 1);
    laptop.write("peers.py", include_str!("peers.py"));
    laptop.write(
        "peers.sh",
        include_str!("../../../src/bin/bench/routes/peers.sh"),
    );
    let _certificate = muster_tests::routes::self_signed(laptop.home(), "bench", "DNS:a.test");
    laptop.ok(&format!(
        "bash peers.sh; admin image load {}; files=
        for file in peers.py bench.pem; do admin config create $file $file; files+=\" --config $file\"; done
        admin service create -q --init --no-healthcheck --constraint node.role==manager $files --route a.test:9000 \
         --name web \
         --route tls.test:9443,protocol=https --workdir / --entrypoint python3 shop/api:1.0.0 peers.py",
        shop::archive("api-1.0.0").display()
    ));
    let _servers = [
        "python3 peers.py",
        "nginx -p . -c nginx.conf",
        "caddy run",
        "traefik --configfile traefik.yml",
    ]
    .map(|server| laptop.spawn(2, &format!("exec {server} &>/dev/null")));
    let proxies = "$HOST0:443 $HOST1:443 127.0.0.1:8441 127.0.0.1:8444 127.0.0.1:8443";
    laptop.until(&format!(
        "for proxy in {proxies}; do curl -kfsS --connect-to ::$proxy https://a.test/; done
        curl -kfsS --connect-to ::$HOST1: https://tls.test/"
    ));
    println!("{}", laptop.ok(&format!("python3 peers.py {proxies} 2>&1")));
    laptop.until("grep '\"status\":502.*invalid content-length' $DATA1/agent/error.log");
    laptop.fails(
        "admin service update -q --route-add tls.test:9443 web",
        "speaks only HTTPS at port 9443",
    );
    laptop.fails(
        "admin service update -q --route-add tls.test:9000,protocol=h2c web",
        "does not speak h2c at port 9000",
    );
}
