//! Stacks from Compose files.

use expect_test::{Expect, expect};
use muster_proto::v1::{self, TaskState};
use muster_types::cluster::ClusterSpec;

use super::{
    super::{
        Fixed,
        fake::{Ran, World, run_within},
        objects::{id, service, task},
    },
    shown, world,
};

const FILE: &str = "
services:
  web:
    image: myapp:$TAG
    ports: ['80:8000']
    environment: {PASSWORD: geheim}
    depends_on: [db]
    privileged: true
  db:
    image: postgres:17
    healthcheck: {test: pg_isready}
    volumes: ['data:/data']
    deploy: {resources: {limits: {memory: 1g}}}
volumes: {data: }
";

fn surroundings() -> Fixed {
    Fixed::default()
        .file("/home/me/shop/compose.yml", FILE)
        .file(
            "/home/me/shop/prod.yml",
            "services: {web: {privileged: !reset null, deploy: {replicas: 2}}}\n",
        )
        .file("/home/me/shop/.env", "TAG=1.0\n")
        .file(
            "/home/me/shop/other.yml",
            "services: {new: {image: 'new:1'}}\n",
        )
        .file(
            "/home/me/shop/secret.yml",
            "services: {a: {image: 'a:1', secrets: [key]}}\nsecrets: {key: {external: true}}\n",
        )
        .file("/home/me/shop/broken.yml", "services: {web: {imag: x}}\n")
}

fn run(world: World, line: &str) -> Ran {
    run_within(&surroundings(), world, line)
}

fn check(line: &str, expected: Expect) {
    expected.assert_eq(&shown(&run(world(), line)));
}

#[test]
fn the_merged_files_are_printed() {
    check(
        "stack config -c compose.yml -c prod.yml",
        expect![[r#"
        services:
          db:
            deploy:
              resources:
                limits:
                  memory: 1g
            healthcheck:
              test:
                - CMD-SHELL
                - pg_isready
            image: postgres:17
            volumes:
              - source: data
                target: /data
                type: volume
          web:
            depends_on:
              db:
                condition: service_started
            deploy:
              replicas: 2
            environment:
              PASSWORD: geheim
            image: myapp:1.0
            ports:
              - mode: ingress
                protocol: tcp
                published: 80
                target: 8000
        volumes:
          data:
        exit code 0
    "#]],
    );
    check(
        "stack config -c prod.yml --format json",
        expect![[r#"
            {
              "services": {
                "web": {
                  "deploy": {
                    "replicas": 2
                  }
                }
              }
            }
            exit code 0
        "#]],
    );
}

#[test]
fn files_are_checked_without_a_cluster() {
    check(
        "stack check -c compose.yml",
        expect![[r#"
            compose.yml:3:3: advice: services.web: there is no health check, so that connections go to a task as soon as it runs; add healthcheck, unless the image has one
            compose.yml:3:3: advice: services.web: there is no memory limit, so that the cluster's default applies; set deploy.resources.limits.memory
            compose.yml:3:3: advice: services.web.environment: everyone who can inspect the service can read PASSWORD; put the values into secrets, and let the program read their files
            compose.yml:8:5: warning: services.web.privileged: this has no effect: containers run without these rights; name the capabilities that the program needs in cap_add
            compose.yml:9:3: warning: services.db.volumes: the data in /var/lib/postgresql is in no volume, and is lost with each task; mount a named volume there
            stderr: volume stack_data is pinned to the node of its first task
            stderr: 2 warnings and 3 pieces of advice
            exit code 0
        "#]],
    );
    check(
        "stack check -c broken.yml --format json",
        expect![[r#"
        [
          {
            "Level": "error",
            "Practice": null,
            "File": "broken.yml",
            "Line": 1,
            "Column": 17,
            "Key": "services.web",
            "Text": "the service has no image; name one, like image: nginx:1.29"
          },
          {
            "Level": "error",
            "Practice": null,
            "File": "broken.yml",
            "Line": 1,
            "Column": 18,
            "Key": "services.web.imag",
            "Text": "there is no such key; did you mean image?"
          }
        ]
        stderr: muster: 2 errors; fix the errors and try again
        exit code 1
    "#]],
    );
    check(
        "stack check",
        expect![[r#"
        stderr: error: the following required arguments were not provided:
        stderr:   --compose-file <PATH>
        stderr: 
        stderr: Usage: muster stack check [OPTIONS] --compose-file <PATH>
        stderr: 
        stderr: For more information, try '--help'.
        exit code 2
    "#]],
    );
}

/// Returns the cluster after the command, with the services and networks that it created.
fn after(ran: &Ran) -> World {
    let mut world = World {
        networks: ran.world.networks.clone(),
        services: ran.world.services.clone(),
        ..converging()
    };
    for spec in &ran.world.created {
        let template = service("--name any any:1");
        world.services.push(v1::Service {
            id: id(&format!("s{}", spec.name)),
            spec: Some(spec.clone()),
            ..template
        });
    }
    for spec in &ran.world.networks_created {
        world.networks.push(v1::Network {
            id: id(&format!("w{}", spec.name)),
            version: 5,
            created_at: 0,
            spec: Some(spec.clone()),
            subnet: "10.64.0.0/20".to_owned(),
            number: 4_097,
            gateways: [].into(),
            containers: Vec::new(),
        });
    }
    world
}

/// A cluster in which every wait succeeds at once.
fn converging() -> World {
    let web = service("--name web --health-tcp 80 myapp:1");
    let running = task(&web, 1, "t1", TaskState::Running);
    World {
        watched: vec![v1::WatchServiceResponse {
            service: Some(web),
            tasks: vec![running],
            ..v1::WatchServiceResponse::default()
        }],
        ..world()
    }
}

#[test]
#[expect(clippy::too_many_lines, reason = "mostly expected output")]
fn a_stack_is_deployed_in_order_and_only_once() {
    let line = "stack deploy -c compose.yml shop";
    let dry = run(world(), &format!("{line} --dry-run"));
    expect![[r#"
        create network shop_default
        create service shop_db (postgres:17)
        create service shop_web (myapp:1.0)
        note: volumes are not pinned until all managers are upgraded
        stderr: compose.yml:8:5: warning: services.web.privileged: this has no effect: containers run without these rights; name the capabilities that the program needs in cap_add
        stderr: compose.yml:9:3: warning: services.db.volumes: the data in /var/lib/postgresql is in no volume, and is lost with each task; mount a named volume there
        exit code 0
    "#]]
    .assert_eq(&shown(&dry));
    assert!(dry.world.created.is_empty() && dry.world.networks_created.is_empty());

    let first = run(converging(), line);
    expect![[r#"
        stderr: compose.yml:8:5: warning: services.web.privileged: this has no effect: containers run without these rights; name the capabilities that the program needs in cap_add
        stderr: compose.yml:9:3: warning: services.db.volumes: the data in /var/lib/postgresql is in no volume, and is lost with each task; mount a named volume there
        stderr: create network shop_default
        stderr: create service shop_db (postgres:17)
        stderr: create service shop_web (myapp:1.0)
        stderr: note: volumes are not pinned until all managers are upgraded
        stderr: warning: the image has no tag
        stderr: web: 1 of 1 running
        stderr: service web converged: 1 task running
        stderr: warning: the image has no tag
        stderr: web: 1 of 1 running
        stderr: service web converged: 1 task running
        stderr: stack shop is deployed
        exit code 0
    "#]]
    .assert_eq(&shown(&first));
    let names: Vec<&str> = first
        .world
        .created
        .iter()
        .map(|spec| spec.name.as_str())
        .collect();
    assert_eq!(names, ["shop_db", "shop_web"]);

    let again = run(after(&first), &format!("{line} --detach"));
    expect![[r#"
        stderr: compose.yml:8:5: warning: services.web.privileged: this has no effect: containers run without these rights; name the capabilities that the program needs in cap_add
        stderr: compose.yml:9:3: warning: services.db.volumes: the data in /var/lib/postgresql is in no volume, and is lost with each task; mount a named volume there
        stderr: keep   service shop_db, which is unchanged
        stderr: keep   service shop_web, which is unchanged
        stderr: note: volumes are not pinned until all managers are upgraded
        stderr: stack shop is accepted; watch it with `muster stack services shop`
        exit code 0
    "#]]
    .assert_eq(&shown(&again));
    assert!(again.world.created.is_empty() && again.world.updated.is_empty());
    let changed = run(
        after(&first),
        "stack deploy -c compose.yml -c prod.yml --dry-run shop",
    );
    expect![[r#"
        keep   service shop_db, which is unchanged
        change service shop_web without replacing its tasks
                 Mode.Replicated.Replicas: 1 -> 2
        note: volumes are not pinned until all managers are upgraded
        stderr: compose.yml:9:3: warning: services.db.volumes: the data in /var/lib/postgresql is in no volume, and is lost with each task; mount a named volume there
        exit code 0
    "#]]
    .assert_eq(&shown(&changed));
    let resolved = run(
        after(&first),
        "stack deploy -c compose.yml --resolve-image always --dry-run shop",
    );
    expect![[r#"
        change service shop_db and replace its tasks if the tag of its image has moved
        change service shop_web and replace its tasks if the tag of its image has moved
        note: volumes are not pinned until all managers are upgraded
        stderr: compose.yml:8:5: warning: services.web.privileged: this has no effect: containers run without these rights; name the capabilities that the program needs in cap_add
        stderr: compose.yml:9:3: warning: services.db.volumes: the data in /var/lib/postgresql is in no volume, and is lost with each task; mount a named volume there
        exit code 0
    "#]]
    .assert_eq(&shown(&resolved));
    let pruned = run(
        after(&first),
        "stack deploy -c other.yml --prune --detach shop",
    );
    expect![[r#"
        stderr: create service shop_new (new:1)
        stderr: remove service shop_db
        stderr: remove service shop_web
        stderr: warning: the image has no tag
        stderr: web: 1 of 1 running
        stderr: service web converged: 1 task running
        stderr: stack shop is accepted; watch it with `muster stack services shop`
        exit code 0
    "#]]
    .assert_eq(&shown(&pruned));
    assert_eq!(pruned.world.removed, [id("sshop_db"), id("sshop_web")]);
    let kept = run(after(&first), "stack deploy -c other.yml --dry-run shop");
    expect![[r#"
        create service shop_new (new:1)
        note: not in the file any more, and kept: shop_db, shop_web; --prune removes them
        exit code 0
    "#]]
    .assert_eq(&shown(&kept));

    let mut listed = String::new();
    for line in [
        "stack ls",
        "stack services shop",
        "stack ps shop",
        "stack rm shop",
        "stack rm shap",
        "stack ps shap",
    ] {
        let ran = run(after(&first), line);
        listed.push_str(&format!("$ {line}\n{}", shown(&ran)));
    }
    expect![[r#"
        $ stack ls
        NAME      SERVICES
        shop      2
        exit code 0
        $ stack services shop
        ID             NAME       MODE         REPLICAS   IMAGE         PORTS
        sshop_db0000   shop_db    replicated   2/3        postgres:17
        sshop_web000   shop_web   replicated   2/3        myapp:1.0
        exit code 0
        $ stack ps shop
        ID        NAME      IMAGE     NODE      DESIRED STATE   CURRENT STATE   ERROR     PORTS
        exit code 0
        $ stack rm shop
        shop_db
        shop_web
        shop_default
        exit code 0
        $ stack rm shap
        stderr: muster: there is no stack shap; `muster stack ls` lists them
        exit code 1
        $ stack ps shap
        stderr: muster: there is no stack shap; `muster stack ls` lists them
        exit code 1
    "#]]
    .assert_eq(&listed);
}

#[test]
fn nothing_is_changed_if_something_is_wrong() {
    let mut taken = world();
    taken.services.push(service("--name shop_db postgres:16"));
    taken
        .services
        .push(service("--name proxy -p 80:80 nginx:1"));
    let mut said = String::new();
    for (file, name) in [
        ("compose.yml", "shop"),
        ("secret.yml", "shop"),
        ("broken.yml", "shop"),
        ("compose.yml", "my.shop"),
    ] {
        let ran = run(taken.clone(), &format!("stack deploy -c {file} {name}"));
        assert!(ran.world.created.is_empty() && ran.world.networks_created.is_empty());
        said.push_str(&shown(&ran));
    }
    expect![[r#"
        stderr: compose.yml:8:5: warning: services.web.privileged: this has no effect: containers run without these rights; name the capabilities that the program needs in cap_add
        stderr: compose.yml:9:3: warning: services.db.volumes: the data in /var/lib/postgresql is in no volume, and is lost with each task; mount a named volume there
        stderr: muster: nothing was changed:
        stderr:   service shop_db exists already and was created without a stack; remove it, or choose another name for the stack
        stderr:   port 80/tcp of service shop_web is published by service proxy already; choose another port
        exit code 1
        stderr: muster: nothing was changed: the external secret key does not exist; create it with `muster secret create key FILE`
        exit code 1
        stderr: broken.yml:1:17: error: services.web: the service has no image; name one, like image: nginx:1.29
        stderr: broken.yml:1:18: error: services.web.imag: there is no such key; did you mean image?
        stderr: muster: 2 errors; fix the errors and try again
        exit code 1
        stderr: muster: a stack cannot be called "my.shop"; use letters, digits, - and _, with a letter or digit at the start
        exit code 2
    "#]].assert_eq(&said);
}

#[test]
fn required_practices_are_checked_before_anything_changes() {
    let required = v1::RequiredPractices {
        practices: vec![v1::Practice::MemoryLimits.into()],
    };
    let world = World {
        settings: Some(v1::ClusterSpec {
            required: Some(required),
            ..(&ClusterSpec::default()).into()
        }),
        ..world()
    };
    let ran = run(world, "stack deploy -c compose.yml shop");
    assert!(ran.world.created.is_empty() && ran.world.networks_created.is_empty());
    expect![[r#"
        stderr: compose.yml:8:5: warning: services.web.privileged: this has no effect: containers run without these rights; name the capabilities that the program needs in cap_add
        stderr: compose.yml:9:3: warning: services.db.volumes: the data in /var/lib/postgresql is in no volume, and is lost with each task; mount a named volume there
        stderr: muster: nothing was changed: service shop_web breaks memory-limits, which this cluster requires: there is no memory limit in its settings; add --limit-memory, or deploy.resources.limits.memory to the Compose file
        exit code 1
    "#]].assert_eq(&shown(&ran));
}

/// Runs a deployment of a file over services with these flags, which belong to the stack.
fn over(services: &[&str], file: &str, line: &str) -> String {
    let mut world = converging();
    for flags in services {
        let label = "--label com.docker.stack.namespace=shop";
        let service = service(&format!("{label} {flags}"));
        let name = service.spec.as_ref().expect("a spec").name.clone();
        world.services.push(v1::Service {
            id: id(&format!("s{name}")),
            ..service
        });
    }
    let surroundings = Fixed::default().file("/home/me/shop/compose.yml", file);
    let ran = run_within(
        &surroundings,
        world,
        &format!("stack deploy -c compose.yml {line} shop"),
    );
    shown(&ran)
}

#[test]
fn ports_move_inside_of_a_stack() {
    let web = "--name shop_web -p 80:80 app:1";
    let renamed = "services: {frontend: {image: 'app:1', ports: ['80:80']}}";
    let moved =
        "services: {proxy: {image: 'app:1', ports: ['80:80']}, web: {image: 'app:1', ENTRY}}";
    let free = moved.replace(", ENTRY", "");
    let bound = moved.replace("ENTRY", "depends_on: [proxy]");
    let mut said = String::new();
    for (services, file, line) in [
        (&[web][..], renamed, "--dry-run"),
        (&[web], renamed, "--dry-run --prune"),
        (&[web], renamed, "--prune --detach"),
        (&[web], &free, "--detach"),
        (&[web], &bound, "--dry-run"),
    ] {
        said.push_str(&format!("$ {line}\n{}", over(services, file, line)));
    }
    expect![[r#"
        $ --dry-run
        stderr: muster: nothing was changed: port 80/tcp of service shop_frontend is published by service shop_web, which is not in the file any more; add --prune to remove it first
        exit code 1
        $ --dry-run --prune
        create network shop_default
        remove service shop_web first, because another one takes its port or its volume
        create service shop_frontend (app:1)
        exit code 0
        $ --prune --detach
        stderr: create network shop_default
        stderr: remove service shop_web first, because another one takes its port or its volume
        stderr: create service shop_frontend (app:1)
        stderr: warning: the image has no tag
        stderr: stack shop is accepted; watch it with `muster stack services shop`
        exit code 0
        $ --detach
        stderr: create network shop_default
        stderr: change service shop_web and replace its tasks
        stderr:          Networks: none -> [{"Target":"shop_default","Aliases":["web"]}]
        stderr:          Ports: *:80->80/tcp -> none
        stderr: create service shop_proxy (app:1)
        stderr: warning: the image has no tag
        stderr: stack shop is accepted; watch it with `muster stack services shop`
        exit code 0
        $ --dry-run
        stderr: muster: nothing was changed: port 80/tcp cannot move from web to proxy in one step, because proxy has to be changed before web; deploy the stack without the port first
        exit code 1
    "#]].assert_eq(&said);
}

#[test]
fn only_ports_in_host_mode_share_a_number() {
    let host = "--name shop_old --publish mode=host,published=80,target=80 app:1";
    let file =
        "services: {web: {image: 'app:1', ports: [{target: 80, published: 80, mode: MODE}]}}";
    let mut said = String::new();
    for mode in ["host", "ingress"] {
        let file = file.replace("MODE", mode);
        said.push_str(&over(&[host], &file, "--dry-run"));
    }
    let both = "services: {a: &a {image: 'app:1', ports: [{target: 80, published: 80, mode: host}]}, b: *a}";
    let ingress = "--name shop_b -p 80:80 app:1";
    said.push_str(&over(&[ingress], both, "--dry-run"));
    expect![[r#"
        create network shop_default
        create service shop_web (app:1)
        note: not in the file any more, and kept: shop_old; --prune removes them
        exit code 0
        stderr: muster: nothing was changed: port 80/tcp of service shop_web is published by service shop_old, which is not in the file any more; add --prune to remove it first
        exit code 1
        create network shop_default
        change service shop_b and replace its tasks
                 Host ports: none -> *:80->80/tcp
                 Networks: none -> [{"Target":"shop_default","Aliases":["b"]}]
                 Ports: *:80->80/tcp -> none
        create service shop_a (app:1)
        exit code 0
    "#]].assert_eq(&said);
}

#[test]
fn the_plan_shows_no_passwords() {
    let before =
        "--name shop_web --container-label users=old-geheim app:1 serve --password old-geheim";
    let file = "
services:
  web:
    image: app:1
    command: serve --password geheim
    entrypoint: run geheim
    labels: {users: geheim}
    healthcheck: {test: check geheim}
    user: '1000'
";
    let said = over(&[before], file, "--dry-run");
    expect![[r#"
        create network shop_default
        change service shop_web and replace its tasks
                 Args: changed
                 Command: added
                 Healthcheck.Interval: none -> 5s
                 Healthcheck.Retries: none -> 3
                 Healthcheck.StartPeriod: none -> 0s
                 Healthcheck.Test: added
                 Healthcheck.Timeout: none -> 5s
                 Labels.users: changed
                 Networks: none -> [{"Target":"shop_default","Aliases":["web"]}]
                 User: none -> 1000
        exit code 0
    "#]]
    .assert_eq(&said);
    assert!(!said.contains("geheim"));
}
