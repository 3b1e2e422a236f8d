//! Keys of Compose files that close something, and names that files written for Compose rely on.

use muster_lab::{require, require::command};
use muster_tests::{binary, busybox, daemon::Engine, engine, laptop::Laptop};

const PORTS: &str = r#"
services:
  db:
    image: app:1
    ports: ["${LOCAL:-}5432:80", "${PRIVATE:-}6379:80", "${LOCAL:-}5353:53/udp"]
    deploy: {update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}}
"#;

fn laptop() -> Laptop {
    let laptop = Laptop::new(binary(), &engine::real(), 1);
    laptop.load_busybox(&["app:1"]);
    laptop
}

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn a_port_listens_only_at_its_address_also_after_a_restart_and_a_rollback() {
    require!(busybox::present());
    let mut laptop = laptop();
    laptop.write("compose.yml", PORTS);
    let get = |laptop: &Laptop, host: usize, address: &str| {
        let curl = format!("curl -fsm 5 http://{address}/ >/dev/null");
        laptop
            .shell(host, &curl)
            .status()
            .expect("bash runs")
            .success()
    };
    let await_open = |laptop: &Laptop, host: usize, address: &str| {
        muster_lab::wait::until(address, || {
            get(laptop, host, address).then_some(()).ok_or(host)
        });
    };
    let await_closed = |laptop: &Laptop| {
        (0..3).for_each(|host| await_open(laptop, host, "127.0.0.1:5432"));
        await_open(laptop, 3, "$HOST1:6379");
        laptop.until(
            "for address in {$HOST0,$HOST1,$HOST2}:5432 {$HOST0,$HOST2}:6379; do
                curl -sm 5 http://$address/ && exit 1; [ $? = 7 ]
            done; admin status",
        );
        let udp = laptop
            .shell(2, "ss -Huln | grep -w 127.0.0.1:5353")
            .output();
        assert!(udp.expect("bash runs").status.success());
    };
    laptop.ok("admin stack deploy -c compose.yml shop");
    await_open(&laptop, 3, "$HOST2:5432");
    let task = laptop.ok("admin service ps -q shop_db");
    let said =
        laptop.ok("LOCAL=127.0.0.1: PRIVATE=$HOST1: admin stack deploy -c compose.yml shop 2>&1");
    let closes = "port 5432/tcp of service shop_db closes at all addresses except 127.0.0.1";
    assert!(said.contains(closes) && !said.contains("warning"), "{said}");
    await_closed(&laptop);
    assert_eq!(laptop.ok("admin service ps -q shop_db"), task);

    laptop.cluster[1].stop();
    laptop.cluster[1].restart();
    await_closed(&laptop);
    laptop.ok("admin stack rollback shop 2>&1 | grep 'port 5432/tcp .* opens at all addresses'");
    await_open(&laptop, 3, "$HOST2:5432");
    laptop.ok("admin service create -d --name far -p 203.0.113.9:81:80 app:1 2>&1 | grep 'until a node has'");
}

const NAMES: &str = r#"
services:
  wazuh.manager:
    image: app:1
    platform: ${PLATFORM:-}
    command: ${COMMAND:-serve}
    healthcheck: {test: "wget -qO- http://wazuh.manager/", interval: 1s, retries: 2}
    deploy: {update_config: {monitor: 1ms, order: start-first}, rollback_config: {monitor: 1ms}}
  web: {image: "app:1", depends_on: [wazuh.manager]}
  closed: {image: "app:1", network_mode: none}
"#;

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn a_health_check_reaches_its_own_task_by_name_and_the_network_none_reaches_nothing() {
    require!(busybox::present());
    let laptop = laptop();
    laptop.write("compose.yml", NAMES);
    laptop.ok(
        "admin stack deploy -c compose.yml shop 2>&1 | grep 'shop_closed.* is killed at 1GiB'
        admin exec shop_web wget -qO- http://wazuh.manager/
        admin stack logs shop wazuh.manager
        admin service update -q --env-add A=1 shop_closed
        [ $(admin exec shop_closed ip -o address | grep -vcw lo) = 0 ]
        admin service run shop_closed -- sh -c '! ip -o address | grep -vw lo'",
    );
    // The old task would respond to the new one's check.
    laptop.fails(
        "COMMAND='sleep 1000' admin stack deploy -c compose.yml shop",
        "rolled back",
    );
    laptop.fails(
        "admin service update --publish-add 80 shop_closed",
        "network none",
    );
    laptop.write(
        "confined.yml",
        "services: {a: {image: 'app:1', security_opt: [apparmor=strict]}}",
    );
    laptop.fails(
        "admin stack deploy -c confined.yml confined",
        "does not allow security-opt",
    );
    laptop.ok("! admin service inspect confined_a");
    laptop.write(
        "once.yml",
        "services: {seed: {image: 'app:1', command: 'true'}}",
    );
    laptop.fails(
        "admin stack deploy -c once.yml once",
        r#"needs restart: "no""#,
    );
}

const BUILDS: &str = r#"
services:
  api:
    image: api:1
    pull_policy: never
    build: {context: api, args: [API_URL], additional_contexts: {tools: "service:zoo"}, secrets: [npm]}
    deploy: {update_config: {monitor: 1ms}}
  zoo: {image: "zoo:1", build: base, scale: 0}
secrets: {npm: {environment: NPM_TOKEN}}
"#;

#[muster_lab::test(full(embedded), lease = 15)]
fn a_build_gets_the_variables_of_the_project_and_its_new_base() {
    require!(busybox::present().and_then(|()| command(&["buildah", "--version"])));
    let laptop = Laptop::new(binary(), &Engine::Embedded, 1);
    let image = busybox::ImageFiles::default().into_image("box:1", &serde_json::json!({}));
    std::fs::write(laptop.home().join("root.tar"), image.layer).expect("a file");
    laptop.write("compose.yml", BUILDS);
    laptop.ok(&format!(
        r#"{}
        export BUILDAH_ISOLATION=chroot
        mkdir api base; mv root.tar base; printf '%s\n' API_URL=https://api.test NPM_TOKEN=hunter2 >.env
        printf '%s\n' 'FROM scratch' 'ADD root.tar /' 'COPY version /' 'ENV PATH=/bin' 'CMD ["serve"]' >base/Dockerfile
        printf '%s\n' 'FROM zoo:1' 'ARG API_URL=http://localhost' 'COPY --from=tools /version /tools' \
            'RUN --mount=type=secret,id=npm echo $API_URL $(wc -c </run/secrets/npm) >/built' >api/Dockerfile
        for version in 1 2; do
            echo $version >base/version; admin stack deploy --build -c compose.yml shop
            [ "$(admin exec shop_api cat /version /tools /built | xargs)" = "$version $version https://api.test 7" ]
        done
        [ -z "$(admin secret ls -q)" ]"#,
        super::delivery::BUILDAH
    ));
    laptop.write(
        "never.yml",
        "services: {a: {image: 'other:1', pull_policy: never}, b: {image: 'stranger:1', pull_policy: never}}",
    );
    laptop.fails(
        "admin stack deploy -c never.yml other",
        "muster image push stranger:1",
    );
}
