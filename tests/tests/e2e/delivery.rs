//! Images without a registry, builds, schedules, single runs and devices, on three hosts that share no images.

use std::{fs, io::Write};

use muster_lab::{require, require::command};
use muster_tests::{
    binary,
    busybox::{self, ImageFiles},
    daemon::Engine,
    engine,
    laptop::{Laptop, NODES},
};

const BUILD: &str = r#"
services:
  web:
    build: {context: app, args: [MESSAGE]}
    deploy: {mode: global, update_config: {monitor: 1s, parallelism: 0}, rollback_config: {monitor: 1s, parallelism: 0}}
"#;
const DOCKERFILE: &str = "FROM scratch\nADD root.tar /\nCOPY version /\nARG MESSAGE\nENV \
                          PATH=/bin MESSAGE=$MESSAGE\nCMD [\"serve\"]\n";
pub(super) const BUILDAH: &str = r#"printf '[storage]\ndriver="vfs"\nrunroot="%s/run"\ngraphroot="%s/store"\n' $HOME $HOME >storage.conf
export CONTAINERS_STORAGE_CONF=$HOME/storage.conf MUSTER_BUILDER=buildah"#;

/// Its files `root.tar` and `image.tar` have busybox.
fn laptop(managers: usize) -> Laptop {
    let laptop = Laptop::new(binary(), &engine::real(), managers);
    let mut image = ImageFiles::default().into_image("box:1", &serde_json::json!({}));
    fs::write(laptop.home().join("root.tar"), &image.layer).expect("a file");
    fs::write(
        laptop.home().join("image.tar"),
        image.archive("box:1").expect("an archive"),
    )
    .expect("a file");
    let mut config: serde_json::Value = serde_json::from_slice(&image.config).expect("JSON");
    config["architecture"] = "s390x".into();
    image.config = config.to_string().into();
    fs::write(
        laptop.home().join("other.tar"),
        image.archive("box:1").expect("an archive"),
    )
    .expect("a file");
    laptop
}

#[muster_lab::test(full(embedded, docker), lease = 15)]
fn images_get_from_a_dockerfile_to_every_node_and_outlive_a_holder() {
    require!(busybox::present().and_then(|()| command(&["buildah", "--version"])));
    let mut laptop = laptop(1);
    let builder = if engine::real() == Engine::Embedded {
        BUILDAH
    } else {
        "export MUSTER_BUILDER=docker DOCKER_HOST=$DOCKER0"
    };
    let deploy =
        format!("{builder}; MESSAGE='a $b' muster stack deploy --build -c compose.yml shop 2>&1");
    laptop.add_token("ci", "--role deployer --stack shop");
    laptop.ok(
        "muster context use ci; mkdir app; cp root.tar app; echo 1 >app/version; muster -H \
         $SOCKET2 leave",
    );
    laptop.write("compose.yml", BUILD);
    laptop.write("app/Dockerfile", DOCKERFILE);
    laptop.ok("muster stack check -c compose.yml | grep 'no .dockerignore'");
    laptop.fails("muster stack deploy -c compose.yml shop", "add --build");
    laptop.fails(
        "muster stack build -c compose.yml shop",
        "there is no builder",
    );
    assert!(laptop.ok(&deploy).contains("to 2 nodes: sent 3 of 3 blobs"));
    let tasks = laptop.ok("muster service ps -q shop_web");
    assert!(laptop.ok(&deploy).contains("image shop_web is unchanged"));
    laptop.fails(
        &format!("rm app/version; {deploy}"),
        "nothing was changed: the build of shop_web",
    );
    let dry_run = deploy.replace("--build", "--build --dry-run");
    let plan = laptop.ok(&format!("echo 2 >app/version; {dry_run}"));
    assert!(
        plan.contains("image digest: ") && plan.contains("replace shop_web."),
        "{plan}"
    );
    assert_eq!(laptop.ok("muster service ps -q shop_web"), tasks);
    assert!(
        laptop
            .ok(&format!("echo 2 >app/version; {deploy}"))
            .contains("sent 2 of 3 blobs")
    );
    assert_eq!(
        laptop.ok("muster exec shop_web sh -c 'cat /version; echo $MESSAGE'"),
        "2\na $b"
    );

    laptop.ok(&format!(
        "{builder}; echo 3 >app/version; $MUSTER_BUILDER build -t tool:1 app; admin service \
         create -q --name tool --mode global tool:1"
    ));
    laptop.fails(
        "muster image push --archive image.tar tool:1",
        "muster stack allow shop --image tool",
    );
    laptop.fails(
        "admin image push --archive other.tar box:1",
        "no node has that platform",
    );
    laptop.fails(
        "head -c 99999 image.tar >cut.tar; admin image push --archive cut.tar box:1",
        "it is cut off",
    );
    laptop.fails(
        "admin image push --archive compose.yml box:1",
        "no tar file",
    );
    laptop.ok(
        "gzip <image.tar | admin image push --archive - --archive other.tar box:1; admin image ls \
         --cluster | grep s390x",
    );

    // A node joins while the copies of one holder are damaged.
    laptop.ok("for blob in $DATA0/agent/blobs/*; do echo x >>$blob; done
        muster -H $SOCKET2 join --advertise-addr $HOST2 --token $(admin join-token -q worker) $HOST0");
    laptop.until(
        "muster service ls | grep 3/3; admin image ls --cluster --format '{{.Holders}}' | grep -c \
         ',.*,' | grep -x 4",
    );
    let lost = laptop.cluster[1].node_id();
    laptop.cluster[1].stop();
    laptop.ok(&format!(
        "admin node rm --force {lost}; muster stack rollback shop; admin service create -q --name \
         box --mode global box:1"
    ));
    assert_eq!(laptop.ok("muster exec shop_web cat /version"), "1");
    laptop.ok("muster stack history shop | grep 'rollback to 1.* ci .*web=[0-9a-f]* (pushed'");
    laptop.ok(
        "muster stack deploy -c compose.yml shop 2>&1 | grep 'was rolled back; push a new one'",
    );
    assert_eq!(laptop.ok("muster exec shop_web cat /version"), "1");
    // The revision that ran the image expires, and a new service names the image.
    laptop.ok(
        r#"for round in {1..11}; do
            echo "services: {web: {deploy: {labels: [round=$round]}}, worker: {image: shop_web}}" >more.yml
            muster stack deploy -c compose.yml -c more.yml shop
        done"#,
    );
    assert_eq!(
        laptop.ok("for name in web worker; do muster exec shop_$name cat /version; done"),
        "1\n1"
    );
    laptop.ok(
        "muster stack deploy --dry-run --resolve-image always -c compose.yml shop >plan; grep \
         'image digest: .* -> ' plan; grep 'was pushed at' plan",
    );
    laptop.ok("admin image rm --cluster box:1; admin image ls --cluster | grep 'box:<none>'");
}

const RUNS: &str = r#"
services:
  web:
    image: box:1
    command: [sh, -c, "grep -x $$VERSION /data/schema && exec serve"]
    environment: [VERSION]
    volumes: ["data:/data"]
    secrets: [key]
    deploy: {update_config: {monitor: 1s}, rollback_config: {monitor: 1s}, restart_policy: {condition: none}}
    x-muster:
      before_update: {command: [sh, -c, "echo migrating to $$VERSION; [ $$VERSION != bad ] && echo $$VERSION >>/data/schema"]}
  report:
    image: box:1
    command: cat /run/secrets/key
    secrets: [key]
    x-muster: {schedule: {cron: "* * * * *", time_zone: Europe/Berlin}}
volumes: {data: {}}
secrets: {key: {file: key}}
"#;

#[muster_lab::test(gate(embedded), release(docker), lease = 15)]
fn jobs_run_on_their_schedule_by_hand_and_before_an_update() {
    require!(busybox::present());
    let mut laptop = laptop(NODES);
    laptop.write("compose.yml", RUNS);
    laptop.ok(
        "echo hunter2 >key; admin image push --archive image.tar box:1; VERSION=1 admin stack \
         deploy -c compose.yml shop",
    );
    let client = laptop.spawn(
        NODES,
        "admin service run shop_report -- sh -c 'trap \"\" HUP; echo up; sleep 999' >said",
    );
    laptop.until("grep up said");
    drop(client);

    laptop.ok(
        "VERSION=2 admin stack deploy --dry-run -c compose.yml shop >plan; grep 'run before_update' \
         plan; grep 'replace shop_web.1' plan",
    );
    let said = laptop.ok("VERSION=2 admin stack deploy -c compose.yml shop 2>&1");
    assert!(said.contains("shop_web | migrating to 2"), "{said}");
    let running = "admin service ps -q --filter desired-state=running shop_web";
    let task = laptop.ok(running);
    let said = laptop.fails(
        "VERSION=bad admin stack deploy -c compose.yml shop",
        "before_update failed",
    );
    assert!(said.contains("migrating to bad"), "{said}");
    assert_eq!(laptop.ok(running), task);
    laptop.ok(
        "admin service logs shop_web >logs; grep 'migrating to 2' logs; grep 'migrating to bad' logs",
    );
    laptop.ok("admin stack rollback shop 1");
    laptop.ok("admin service run -d -e WHO=me shop_web -- sh -c 'echo $WHO $VERSION' >name");
    laptop.until("admin service logs --raw $(cat name) | grep -x 'me 1'");
    laptop.until("admin service ps $(cat name) | grep Complete");
    laptop.fails("admin job stop $(cat name)", "has finished");
    laptop.ok("admin service rm $(cat name)");
    assert_eq!(
        laptop.ok(
            "echo in | admin service run -i shop_web -- sh -c 'cat - /data/schema \
             /run/secrets/key; wget -qO/dev/null web && exit 7' || echo $?"
        ),
        "in\n1\n2\nhunter2\n7"
    );
    laptop.ok(
        "mkfifo keys; script -qec \"muster -H $SOCKET1 service run -it shop_web tty\" /dev/null \
         <>keys | grep /dev/pts",
    );

    laptop.fails(
        "admin service create --schedule '0 0 30 2 *' box:1",
        "that day never comes",
    );
    laptop.fails("admin job start shop_web", "has no schedule");
    laptop.ok(
        "admin service create --name slow --schedule @yearly --schedule-timeout 2s box:1; admin \
         job pause slow",
    );
    laptop.fails("admin job start slow", "run 1 timed out");
    laptop.ok("admin service update --schedule-timeout 0 --args 'sh -c \"echo why; exit 3\"' slow");
    laptop.fails("admin job start slow", "run 2 failed: exit code 3");
    laptop.fails("admin status", "run 2 failed");
    let leader = laptop.cluster.leader();
    laptop.cluster[leader].kill();
    laptop.cluster[leader].restart();
    laptop.until("admin service update --args true slow");
    laptop.ok("admin job start slow; admin job ls | grep 'slow.*paused.*succeeded'");
    laptop.until(
        "admin job logs --run 2 slow | grep why; admin job runs shop_report | grep ':00.* \
         succeeded'; admin job logs shop_report | grep hunter2",
    );
    laptop.until("admin service ls -q | wc -l | grep -x 3");
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_run_succeeds_only_by_its_exit_code_and_can_be_stopped() {
    require!(busybox::present());
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    let check =
        serde_json::json!({"Test": ["CMD", "false"], "Interval": 200_000_000, "Retries": 1});
    let image =
        ImageFiles::default().into_image("web:1", &serde_json::json!({"Healthcheck": check}));
    let archive = image.archive("web:1").expect("an archive");
    fs::write(laptop.home().join("image.tar"), archive).expect("a file");
    laptop.ok("admin image load image.tar");
    let create = "admin service create --name report --schedule @yearly";
    laptop.fails(&format!("{create} --replicas 0 web:1 false"), "0 replicas");

    laptop.ok(&format!("{create} web:1 sleep 3; admin job start report"));
    laptop.fails("admin job stop report", "has no run in progress");
    laptop.ok("admin service update --args serve report; admin job start --detach report");
    laptop.until("admin exec report true");
    laptop.fails("admin service scale report=0", "0 replicas");
    laptop.ok("admin job stop report; admin status");
    assert_eq!(
        laptop.ok("admin job runs --format {{.Result}} report"),
        "stopped\nsucceeded"
    );
    laptop.until("admin service ps --format {{.CurrentState}} report | grep -i shutdown");

    laptop.ok("admin service update --health-interval 300ms report");
    laptop.fails("admin job start report", "run 3 failed");

    laptop.ok("admin service create --name web --no-healthcheck --update-monitor 1s web:1 serve");
    laptop.ok("admin service run -d web -- sh -c 'echo begun; serve' >name");
    laptop.until("admin service logs $(cat name) | grep begun");
    laptop.ok("admin job stop $(cat name); admin service logs web | grep begun");
    for stop in ["job stop", "service rm"] {
        laptop.ok("admin service update -d --env-add N=1 --before-update serve web");
        laptop.until("admin service ls --format {{.Name}} | grep web-run- >name; admin exec $(cat name) true");
        laptop.ok(&format!("admin {stop} $(cat name)"));
        laptop.until("admin service inspect web >web; grep rollback_completed web");
        laptop.ok("grep 'before_update was stopped' web");
    }
}

const PRIVILEGES: &str = r#"
services:
  app:
    image: box:1
    devices: ["/dev/loop-control:/dev/control:r"]
    pid: host
    ipc: host
    security_opt: ["seccomp:unconfined"]
    deploy: {update_config: {monitor: 1s}}
"#;
/// Two cards, one of which has two names.
const CDI: &str = "
cdiVersion: 0.6.0
kind: muster.test/CLASS
containerEdits: {mounts: [{hostPath: /bin/busybox, containerPath: /driver, options: [ro, bind]}]}
devices:
  - {name: '0', containerEdits: {env: [CARD=0], deviceNodes: [{path: /dev/card0, hostPath: /dev/zero}]}}
  - {name: '1', containerEdits: {env: [CARD=1], deviceNodes: [{path: /dev/card1, hostPath: /dev/full}]}}
  - {name: uuid, containerEdits: {deviceNodes: [{path: /dev/card1, hostPath: /dev/full}]}}
";

#[muster_lab::test(gate(embedded), full(docker))]
fn privileges_need_the_consent_of_the_cluster_and_each_card_goes_to_one_task() {
    require!(busybox::present().and_then(|()| command(&["test", "-c", "/dev/loop-control"])));
    let class = format!("card{:x}", rand::random::<u32>());
    fs::create_dir_all("/var/run/cdi").expect("a directory");
    let mut file =
        tempfile::NamedTempFile::with_suffix_in(".yaml", "/var/run/cdi").expect("a file");
    file.write_all(CDI.replace("CLASS", &class).as_bytes())
        .expect("its content");
    let mut laptop = laptop(1);
    laptop.write("compose.yml", PRIVILEGES);
    laptop.ok("admin image push --archive image.tar box:1
        admin stack deploy -c compose.yml old 2>&1 | grep 'does not allow devices,security-opt,pid,ipc'
        admin exec old_app sh -c '[ ! -e /dev/control ] && grep serve /proc/1/cmdline'");
    laptop.fails(
        "admin service create --privileged box:1",
        "--allow-privileges privileged",
    );
    laptop.ok(r#"admin cluster update --allow-privileges all
        admin stack deploy --dry-run -c compose.yml old 2>&1 | grep 'gets this of its hosts: /dev/loop-control'
        admin stack deploy -c compose.yml old
        admin exec old_app sh -c 'true </dev/control && ! (true >/dev/control)'
        for kind in pid ipc; do [ $(admin exec old_app readlink /proc/self/ns/$kind) = $(readlink /proc/self/ns/$kind) ]; done
        [ "$(admin exec old_app grep Seccomp /proc/self/status)" = "$(grep Seccomp /proc/self/status)" ]
        admin service create -d --name absent --device /dev/absent box:1
        admin service create -d --name root --privileged --cap-drop NET_RAW box:1 2>&1 | grep 'keeps the capabilities'"#);
    laptop.until("admin service ps --no-trunc absent | grep '3 .*lack /dev/absent'");
    laptop.until(if engine::real() == Engine::Embedded {
        "admin exec root sh -c 'true >/dev/loop-control && mount -t tmpfs x /tmp'"
    } else {
        // Docker Engine 20.10 starts no such container on a machine whose root lacks a capability.
        "for host in $DOCKER0 $DOCKER1 $DOCKER2; do docker -H $host ps -aq | xargs -r docker -H \
         $host inspect; done | grep '\"Privileged\": true'"
    });

    let node = laptop.cluster[1].node_id();
    laptop.ok(&format!(
        "admin service rm root old_app; admin service create -q --name cards --constraint \
         node.id=={node} --generic-resource {class}=1 box:1"
    ));
    laptop.cluster[1].kill();
    laptop.cluster[1].restart();
    laptop.ok("admin service scale -d cards=3");
    laptop.until(
        "admin service ps --no-trunc cards | grep 'too few free devices'; admin service ls | grep \
         2/3",
    );
    assert_eq!(
        laptop.until(
            "admin service ps --format '{{.ID}} {{.CurrentState}}' cards | awk '/Running/ {print \
             $1}' | xargs -ITASK muster -H $SOCKET0 exec TASK /bin/sh -c 'echo $CARD /dev/card* \
             /driv*' | sort"
        ),
        "0 /dev/card0 /driver\n1 /dev/card1 /driver"
    );
    laptop.ok("admin service rm cards");
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_program_finds_the_driver_of_a_cdi_device() {
    require!(busybox::present().and_then(|()| command(&["cc", "--version"])));
    fs::create_dir_all("/var/run/cdi").expect("a directory");
    let file = tempfile::NamedTempFile::with_suffix_in(".yaml", "/var/run/cdi").expect("a file");
    let laptop = laptop(1);
    let class = format!("card{:x}", rand::random::<u32>());
    laptop.write(
        "load.c",
        "#include <dlfcn.h>\nint main(int n, char **a) { return !dlopen(a[1], RTLD_NOW); }",
    );
    laptop.ok(&format!(
        r#"cc -o load load.c; cc -shared -Wl,-soname,libcard.so.1 -o driver -x c /dev/null
cat >{} <<END
kind: muster.test/{class}
devices: [{{name: '0', containerEdits: {{env: [CARD=0]}}}}]
containerEdits:
  hooks:
    - args: [nvidia-cdi-hook, create-symlinks, --link, 'libcard.so.1::/opt/card/libcard.so']
    - args: [nvidia-cdi-hook, update-ldcache, --folder, /opt/card]
  mounts:
    - {{hostPath: $PWD/driver, containerPath: /opt/card/libcard.so.999.88, options: [ro]}}
    - {{hostPath: $PWD/load, containerPath: /load, options: [ro]}}
$(ldd load | grep -o '/[^ ]*' | sed 's/.*/    - {{hostPath: &, containerPath: &, options: [ro]}}/')
END
admin image push --archive image.tar box:1; admin cluster update --allow-privileges all
admin service create -d --name card --user 1000 --read-only --generic-resource {class}=1 box:1 2>&1 | grep hooks"#,
        file.path().display()
    ));
    laptop.until(
        "admin exec card sh -c '/load libcard.so.1 && /load libcard.so && ! /load libcard.so.2'",
    );
}

#[muster_lab::test(full(embedded), lease = 5)]
fn an_image_is_pushed_while_the_second_node_is_down() {
    require!(busybox::present());
    let mut laptop = laptop(1);
    laptop.ok("muster -H $SOCKET2 leave");
    laptop.cluster[1].stop();
    laptop.until("admin node ls --format {{.Status}} | grep -v Down | wc -l | grep -x 1");
    laptop.ok("admin image push --archive image.tar box:1 2>&1 | grep 'only one node has image'");
    laptop.ok("admin service create -q --name box box:1");
    laptop.cluster[1].restart();
    laptop.until("admin image ls --cluster --format '{{.Holders}}' | grep ,");
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_stack_keeps_its_unpinned_volumes_after_its_removal() {
    require!(busybox::present());
    let laptop = laptop(1);
    laptop.write(
        "compose.yml",
        "services: {web: {image: 'box:1', volumes: ['cache:/cache'], \
         deploy: {replicas: 2, labels: {muster.shares_data: 'true'}}}}\n\
         volumes: {cache: {x-muster: {scope: node}}}",
    );
    laptop.add_token("ci", "--role deployer --stack shop");
    laptop.ok("admin image push --archive image.tar box:1; muster context use ci");
    for _ in 0..2 {
        laptop.ok("muster stack deploy -c compose.yml shop; muster stack rm shop");
        laptop.ok("muster volume ls | grep shop_cache");
    }
    laptop.until("muster volume rm shop_cache");
    laptop.ok("! admin audit | grep 'network rm.*failed'");
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_single_run_goes_through_the_entrypoint_on_request() {
    require!(busybox::present());
    let laptop = laptop(1);
    let config = serde_json::json!({"Entrypoint": ["env", "DB=image"]});
    let archive = ImageFiles::default()
        .into_image("app:1", &config)
        .archive("app:1");
    fs::write(laptop.home().join("app.tar"), archive.expect("an archive")).expect("a file");
    laptop.ok("admin image push --archive app.tar app:1; admin service create --name web --replicas 0 app:1");
    let run = |flags| {
        laptop.ok(&format!(
            "admin service run {flags} web -- sh -c 'echo ${{DB:-none}}'"
        ))
    };
    assert_eq!([run(""), run("--with-entrypoint")], ["none", "image"]);
    laptop.ok("admin service update --entrypoint 'env DB=service' web");
    assert_eq!(run("--with-entrypoint"), "service");
}

#[muster_lab::test(full(embedded))]
fn a_grant_covers_the_images_below_a_path_and_outlasts_stack_and_token() {
    require!(busybox::present());
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 3, 1);
    laptop.load_busybox(&["app:1"]);
    laptop.add_token("ci", "--role deployer --stack shop");
    let push = "muster --context ci image push --archive image.tar";
    laptop.ok(&format!(
        "admin stack allow shop --image 'shop/*'; {push} shop/api:1"
    ));
    laptop.fails(&format!("{push} shopping/api:1"), "--image shopping/api");
    laptop.ok("admin service create -q --name foreign --replicas 0 shop/api:1");
    laptop.fails(&format!("{push} shop/api:1"), "--image shop/api");
    laptop.write("c.yml", "services: {web: {image: 'app:1', scale: 0}}");
    laptop
        .ok("admin stack deploy -c c.yml shop; admin stack rm shop |& grep 'grants of shop stay'");
    laptop.ok("admin token rm ci; admin token create next --role deployer --stack shop >next");
    laptop.ok(
        "muster context update --token-file next ci; muster context update ci https://$HOST0:7443",
    );
    laptop.fails("muster context update --token-file c.yml ci", "token");
    laptop.until(&format!("{push} shop/web:1"));
}
