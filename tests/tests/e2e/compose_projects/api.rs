//! The containers of projects in Docker's API, as the docker command and Traefik see them.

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
