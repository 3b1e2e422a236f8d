//! The containers of projects in Docker's API, as the docker command and proxies see them, and Traefik's labels.

use muster_lab::require;
use muster_tests::{binary, busybox, daemon::Engine, engine, laptop::Laptop, shop};
use serde_json::json;

use super::QUICK;

/// Defines `api N ARGUMENTS`, which runs the docker command on Muster's socket of a node, `up N PROJECT`, which deploys
/// `PROJECT.yml` with the id of a node in `$NODE`, and `is`, which compares two values.
const FUNCTIONS: &str = r#"
api() { local socket=SOCKET$1; docker -H "unix://$(dirname ${!socket})/docker.sock" "${@:2}"; }
up() { NODE=$(api $1 info -f '{{.Swarm.NodeID}}') admin up -p $2 -f $2.yml 2>&1; }
is() { [ "$1" = "$2" ] || { echo "not $2: $1"; false; }; }
site() { curl -sSf -m 2 -H "Host: $1" http://$HOST1:8080/; }
"#;

/// The `deploy` of a service on the node in `$NODE`.
const ON_NODE: &str =
    "x-on-node: &on-node {update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms},
    placement: {constraints: ['node.id==${NODE}']}}";

fn script(lines: &str) -> String {
    format!("{FUNCTIONS}{lines}")
}

fn write_project(laptop: &Laptop, name: &str, file: &str) {
    laptop.write(
        &format!("{name}.yml"),
        &format!("{QUICK}\n{ON_NODE}\n{file}"),
    );
}

const SHOP: &str = "services:
  a: {<<: *app, deploy: *on-node, container_name: my-a, expose: [80], networks: [edge, back]}
  b: {<<: *app, deploy: *on-node, ports: ['8080:80'], networks: [back]}
networks: {edge: {name: edge}, back: }";

#[muster_lab::test(full(embedded, docker), lease = 15)]
fn the_docker_command_finds_the_names_labels_ports_and_networks_of_compose() {
    require!(busybox::present());
    require!(muster_lab::require::command(&["docker", "--version"]));
    let engine = engine::real();
    let laptop = Laptop::with_nodes(binary(), &engine, 2, 1);
    laptop.load_busybox(&["app:1"]);
    write_project(&laptop, "shop", SHOP);
    laptop.ok(&script("up 1 shop"));
    laptop.until(&script(
        r#"is "$(api 1 ps -f label=com.docker.compose.project=shop --format '{{.Names}}' | sort | xargs)" 'my-a shop-b-1'"#,
    ));
    laptop.ok(&script(
        r#"is "$(api 1 inspect my-a -f '{{index .Config.Labels "com.docker.compose.service"}}')" a
        is "$(api 1 inspect my-a -f '{{range $name, $_ := .NetworkSettings.Networks}}{{$name}} {{end}}' | xargs)" 'edge shop_back'
        is "$(api 1 inspect my-a -f '{{json .NetworkSettings.Ports}}')" '{"80/tcp":null}'
        is "$(api 1 ps -f publish=8080 --format '{{.Names}}')" shop-b-1
        is "$(api 1 ps -f network=edge -f name=^/my- --format '{{.Names}}')" my-a
        is "$(api 1 network ls -f name=^edge$ --format '{{.Name}}')" edge
        is "$(api 1 exec my-a echo hello)" hello
        api 1 logs my-a; api 1 kill -s CONT my-a

        began=$(date +%s); before=$(api 1 inspect my-a -f '{{.Id}}')
        api 1 restart my-a
        [ "$(api 1 inspect my-a -f '{{.Id}}')" != $before ]
        is "$(api 1 ps -a -f label=com.docker.compose.service=a --format '{{.Names}} {{.State}}')" 'my-a running'
        is "$(api 1 events --since $began --until $(($(date +%s) + 1)) -f event=start \
            -f label=com.docker.compose.service=a --format '{{.Actor.Attributes.name}}' | uniq)" my-a"#,
    ));
    if engine == Engine::Docker {
        laptop.ok(&script(
            r#"is "$(docker -H $DOCKER1 ps -aq -f label=com.docker.compose.project)" ''
            is "$(api 1 run --rm --network edge app:1 wget -qO- http://my-a/)" "$(api 1 exec my-a hostname)""#,
        ));
    }
}

const PROXY: &str = "services:
  traefik:
    image: shop/traefik:1.0.0
    restart: always
    deploy: *on-node
    command: [--providers.docker.exposedByDefault=false, '--entrypoints.web.address=:80',
      --global.checkNewVersion=false, --providers.providersThrottleDuration=100ms]
    ports: ['8080:80']
    volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro']
    networks: [edge]
  near:
    <<: *app
    deploy: *on-node
    expose: [80]
    labels: [traefik.enable=true, traefik.docker.network=edge, 'traefik.http.routers.near.rule=Host(`near.test`)']
    networks: [edge, default]
networks: {edge: {name: edge}}";

/// Only the image names the port.
const BLOG: &str = "services:
  far:
    <<: *app
    image: exposing:1
    deploy: *on-node
    environment: {VIRTUAL_HOST: far.test}
    healthcheck: {test: 'true', interval: 1s}
    labels: [traefik.enable=true, 'traefik.http.routers.far.rule=Host(`far.test`)']
    networks: [edge, default]
  db: {<<: *app, deploy: *on-node}
networks: {edge: {external: true}}";

#[muster_lab::test(full(embedded, docker), lease = 15)]
fn traefik_on_a_worker_reaches_a_project_on_another_node() {
    require!(busybox::present());
    require!(shop::has_images());
    require!(muster_lab::require::command(&["docker", "--version"]));
    require!(muster_lab::require::command(&["curl", "--version"]));
    let mut laptop = Laptop::new(binary(), &engine::real(), 1);
    laptop.load_busybox(&["app:1"]);
    let config = json!({"ExposedPorts": {"80/tcp": {}}});
    let image = busybox::ImageFiles::default().into_image("exposing:1", &config);
    let archive = image.archive("exposing:1").expect("an archive");
    std::fs::write(laptop.home().join("exposing.tar"), archive).expect("a file");
    laptop.ok(&format!(
        "for socket in $SOCKET0 $SOCKET2; do muster -H $socket image load exposing.tar; done
        muster -H $SOCKET1 image load {}",
        shop::archive("traefik").display()
    ));
    write_project(&laptop, "proxy", PROXY);
    write_project(&laptop, "blog", BLOG);
    laptop.ok(&script("up 1 proxy"));
    laptop.until(&script("site near.test"));

    let far_is_served = script(r#"is "$(site far.test)" "$(admin exec blog_far hostname)""#);
    laptop.ok(&script("up 2 blog"));
    laptop.until(&far_is_served);
    laptop.ok(&script(
        r#"is "$(api 1 ps -f label=com.docker.compose.project=blog --format '{{.Names}}')" blog-far-1
        is "$(api 1 inspect blog-far-1 -f '{{.State.Health.Status}} {{.Config.Env}}')" 'healthy [VIRTUAL_HOST=far.test]'
        read_only=unix://$(dirname $SOCKET1)/read-only/docker.sock
        is "$(docker -H $read_only inspect blog-far-1 -f '{{.Config.Env}}')" '[VIRTUAL_HOST=(hidden)]'
        is "$(api 2 inspect proxy-near-1 -f '{{.State.Running}}')" true"#,
    ));
    laptop.fails(
        &script("api 1 kill blog-far-1"),
        "can only list and inspect it",
    );

    // Traefik learns of the successor only through events.
    laptop.ok("admin service restart blog_far");
    laptop.until(&far_is_served);

    laptop.cluster[0].stop();
    laptop.cluster[1].stop();
    laptop.cluster[1].restart();
    laptop.until(&script("api 1 inspect blog-far-1; site far.test"));
    laptop.cluster[0].restart();
}

const NGINX_PROXY: &str = "services:
  nginx:
    <<: *app
    deploy: *on-node
    volumes: ['/var/run/docker.sock:/tmp/docker.sock:ro']
    networks: [edge]
  near:
    <<: *app
    image: checked:1
    deploy: *on-node
    environment: {VIRTUAL_HOST: near.test}
    networks: [default, edge]
networks: {edge: {name: edge}}";

const SITE: &str = "services:
  far:
    <<: *app
    deploy: *on-node
    command: sh -c 'hostname >/tmp/index.html; exec httpd -f -h /tmp -p 3000'
    init: true
    expose: [3000]
    environment: {VIRTUAL_HOST: far.test}
    networks: [default, edge]
networks: {edge: {external: true}}";

/// Defines `generate`, which writes a line `HOST ADDRESS:PORT` for each upstream to `upstreams`, by the rules of
/// docker-gen and of nginx-proxy's template. `serves HOST SERVICE` requests that upstream from the proxy's container.
const DOCKER_GEN: &str = r#"
networks() {
    api 1 inspect $1 -f '{{range $name, $at := .NetworkSettings.Networks}}{{println $name $at.IPAddress}}{{end}}'
}
generate() {
    admin exec proxy_nginx cat /proc/self/mountinfo >mountinfo
    self=$(grep -Eom1 'containers/[[:alnum:]]{64}' mountinfo)
    self=${self#containers/}
    api 1 ps -aq --no-trunc -f status=running >ids
    grep -x $self ids
    networks $self >own
    api 1 network ls --format '{{.Name}}' | grep -x edge
    : >upstreams
    for id in $(cat ids); do
        is "$(api 1 inspect $id -f '{{.Id}}')" $id
        host=$(api 1 inspect $id -f '{{range .Config.Env}}{{println .}}{{end}}' | sed -n 's/^VIRTUAL_HOST=//p')
        [ -n "$host" ] || continue
        address=$(networks $id | awk 'NR == FNR {own[$1]; next} NF && $1 in own {print $2}' own -)
        ports=($(api 1 inspect $id -f '{{range $port, $_ := .NetworkSettings.Ports}}{{$port}} {{end}}'))
        [ ${#ports[@]} = 1 ] || ports=(80)
        echo "$host $address:${ports%/tcp}" >>upstreams
    done
}
serves() {
    page=$(admin exec proxy_nginx timeout 3 wget -qO- "http://$(sed -n "s/^$1 //p" upstreams)/")
    is "$page" "$(admin exec $2 hostname)"
}
"#;

#[muster_lab::test(full(embedded, docker), lease = 15)]
fn the_rules_of_nginx_proxy_find_its_own_container_and_upstreams_on_two_nodes() {
    require!(busybox::present());
    require!(muster_lab::require::command(&["docker", "--version"]));
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 2, 1);
    laptop.load_busybox(&["app:1"]);
    let config = json!({"Healthcheck": {"Test": ["CMD", "true"], "Interval": 1_000_000_000}});
    let image = busybox::ImageFiles::default().into_image("checked:1", &config);
    let archive = image.archive("checked:1").expect("an archive");
    std::fs::write(laptop.home().join("checked.tar"), archive).expect("a file");
    laptop.ok("for socket in $SOCKET0 $SOCKET1; do muster -H $socket image load checked.tar; done");
    write_project(&laptop, "proxy", NGINX_PROXY);
    write_project(&laptop, "site", SITE);
    laptop.ok(&script("up 1 proxy; up 0 site"));
    let both_are_served = script(&format!(
        "{DOCKER_GEN}generate; serves near.test proxy_near; serves far.test site_far"
    ));
    laptop.until(&both_are_served);
    laptop.until(&script(
        r#"is "$(api 1 inspect proxy-near-1 -f '{{.State.Health.Status}}')" healthy"#,
    ));

    laptop.ok("admin service restart site_far");
    laptop.until(&both_are_served);
}

/// The router has no port, so it gets the exposed one.
const LABELLED: &str = "services:
  web:
    <<: *app
    expose: [80]
    labels:
      - traefik.enable=true
      - traefik.docker.network=shop_default
      - traefik.http.routers.web.rule=Host(`web.test`)
      - traefik.http.routers.web.entrypoints=websecure
      - traefik.http.routers.web.tls=true
";

/// A further service for [`LABELLED`], which holds the ports that routes need.
const OWN_PROXY: &str = "  traefik:
    <<: *app
    ports: ['80:80', '443:443']
    volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro']
";

#[muster_lab::test(full(embedded), release(docker))]
fn labels_give_routes_once_the_project_has_no_proxy_of_its_own() {
    require!(busybox::present());
    require!(muster_lab::require::command(&["curl", "--version"]));
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 2, 1);
    laptop.load_busybox(&["app:1"]);
    laptop.write("compose.yml", &format!("{QUICK}\n{LABELLED}{OWN_PROXY}"));
    laptop.ok("admin up -p shop; admin cluster update --traefik-labels true");
    let routes = laptop.ok("admin route ls");
    assert!(!routes.contains("web.test"), "{routes}");

    laptop.write("compose.yml", &format!("{QUICK}\n{LABELLED}"));
    laptop.fails("admin up -p shop", "to remove it first");
    let web_task = "admin service ps -q -f desired-state=running shop_web";
    let task_before = laptop.ok(web_task);
    laptop.ok("admin up -p shop --remove-orphans");
    laptop.until(&script(
        r#"page=$(curl -fskm 5 --connect-to ::$HOST1: https://web.test/)
        is "$page" "$(admin exec shop_web hostname)""#,
    ));
    assert_eq!(laptop.ok(web_task), task_before);
}
