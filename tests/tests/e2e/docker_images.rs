//! Images that `docker build` has made on a laptop or a node, whichever image store and builder it uses.

use std::fs;

use muster_lab::{require, require::command};
use muster_tests::{
    binary,
    busybox::{self, ImageFiles},
    engine,
    laptop::Laptop,
};

/// The versions share no snapshot. containerd collects that of a replaced image, even while the
/// next build is unpacked on top of it (moby/buildkit#6521).
const DOCKERFILE: &str =
    "FROM scratch\nCOPY version /\nADD root.tar /\nENV PATH=/bin\nCMD [\"serve\"]\n";
const COMPOSE: &str = "services:
  web:
    build: app
    deploy: {update_config: {monitor: 1s}}
";
/// The first node's engine builds.
const DOCKER: &str = "export MUSTER_BUILDER=docker DOCKER_HOST=$DOCKER0; exec 2>&1";

fn laptop(nodes: usize) -> Laptop {
    let laptop = Laptop::with_nodes(binary(), &engine::real(), nodes, 1);
    let image = ImageFiles::default().into_image("box:1", &serde_json::json!({}));
    laptop.ok("mkdir -p app .docker/cli-plugins
        ! command -v docker-buildx || ln -s $(command -v docker-buildx) .docker/cli-plugins");
    fs::write(laptop.home().join("app/root.tar"), &image.layer).expect("a file");
    laptop.write("app/Dockerfile", DOCKERFILE);
    laptop
}

#[muster_lab::test(full(docker))]
fn an_image_that_docker_has_built_is_shared_and_one_of_a_registry_is_not() {
    require!(busybox::present().and_then(|()| command(&["docker-registry", "--version"])));
    let laptop = laptop(2);
    let run = |script: &str| laptop.ok(&format!("{DOCKER}; {script}"));
    let build = |version, name| {
        run(&format!(
            "echo {version} >app/version; docker build -q -t {name} app"
        ))
    };
    let update = "admin service update -q --image app:1 web";
    let node = laptop.cluster[1].node_id();

    build(1, "app:1");
    let said = run(&format!(
        "admin service create -q --name web --update-monitor 1s --constraint node.id=={node} app:1"
    ));
    assert!(said.contains("sharing image app:1"), "{said}");
    assert_eq!(run("admin exec web cat /version"), "1");
    build(2, "app:1");
    run(update);
    assert_eq!(run("admin exec web cat /version"), "2");
    // The image is the same, so there is nothing to export, share or warn about.
    let said = run(update);
    assert!(!said.contains("image app:1"), "{said}");

    build(3, "app:1");
    run("admin image push app:1");
    let said = run(update);
    assert!(
        !said.contains("may differ") && !said.contains("sharing"),
        "{said}"
    );
    assert_eq!(run("admin exec web cat /version"), "3");

    let id = run("docker image ls -q app:1");
    for (name, step) in [
        (id.clone(), "`docker tag"),
        (format!("sha256:{id}"), "as NAME:TAG"),
        (format!("app@sha256:{}", "0".repeat(64)), "as NAME:TAG"),
    ] {
        let said = run(&format!("! admin image push {name}"));
        assert!(said.contains(step), "{said}");
    }

    // A later push from elsewhere stays.
    build(4, "other:1");
    run("docker save -o other.tar other:1; admin image push --archive other.tar app:1");
    run("docker tag app:1 app:backup");
    assert!(run(update).contains("may differ"));
    assert_eq!(run("admin exec web cat /version"), "4");

    let registry = format!("{}:5000", laptop.hosts.address(2));
    laptop.write(
        "registry.yml",
        "version: 0.1\nstorage: {inmemory: {}}\nhttp: {addr: ':5000'}\n",
    );
    let _registry = laptop.spawn(
        2,
        "exec docker-registry serve registry.yml >registry.log 2>&1",
    );
    build(5, &format!("{registry}/public:1"));
    laptop.until(&format!("{DOCKER}; docker push {registry}/public:1"));
    run(&format!(
        "docker tag {registry}/public:1 public:1; admin service create -d --name public public:1"
    ));
    assert!(!run("admin image ls --cluster").contains("public"));
}

#[muster_lab::test(full(docker))]
fn an_image_built_on_the_only_host_is_shared_once_the_cluster_has_a_store() {
    require!(busybox::present());
    let laptop = laptop(1);
    let run = |script: &str| laptop.ok(&format!("{DOCKER}; {script}"));
    run("echo 1 >app/version; docker build -q -t app:1 app");
    run("admin service create -q --name web --update-monitor 1s app:1");
    assert_eq!(run("admin image ls --cluster --quiet"), "");
    run("mkdir store; admin backup-store add nas $PWD/store");

    let said = run(
        r#"printf '#!/bin/sh\n[ $1 != save ] && exec %s "$@"\n' $(command -v docker) >docker
        chmod +x docker; admin service update -q --image app:1 web; rm docker"#,
    );
    // Newer engines export the image to inspect it, and older ones only for the push.
    assert!(
        said.contains("app:1 is not shared") || said.contains("app:1 is not pushed"),
        "{said}"
    );
    let said = run("admin service update -q --image app:1 web");
    assert!(said.contains("sharing image app:1"), "{said}");
    assert!(run("admin image ls --cluster").contains("web"));
    assert_eq!(run("admin exec web cat /version"), "1");
}

#[muster_lab::test(full(docker))]
fn a_builder_that_keeps_its_result_in_its_cache_deploys_that_result() {
    require!(busybox::present());
    require!(command(&["docker-buildx", "version"]).and_then(|()| command(&["socat", "-V"])));
    let laptop = laptop(2);
    laptop.write("compose.yml", COMPOSE);
    let deploy = |version| {
        laptop.ok(&format!(
            "{DOCKER}; echo {version} >app/version; admin stack deploy --build -c compose.yml shop"
        ))
    };
    deploy(1);
    // The driver `remote` behaves like `docker-container`, and needs no image of BuildKit.
    let relay = "exec socat UNIX-LISTEN:buildkit.sock,fork 'EXEC:docker buildx dial-stdio --builder default'";
    let _buildkit = laptop.spawn(2, &format!("{DOCKER}; {relay}"));
    laptop.until("test -S buildkit.sock");
    laptop.ok(&format!(
        "{DOCKER}; docker buildx create --name ci --driver remote unix://$PWD/buildkit.sock"
    ));
    let remote = format!(
        "{DOCKER}; echo 2 >app/version; BUILDX_BUILDER=ci admin stack deploy --build -c compose.yml shop"
    );
    assert!(laptop.ok(&remote).contains("remote driver"));
    assert_eq!(laptop.ok("admin exec shop_web cat /version"), "2");
    assert!(laptop.ok(&remote).contains("image shop_web is unchanged"));

    // Another job gives the name to its own image, between the build and the export.
    laptop.ok(&format!(r#"{DOCKER}; echo 9 >app/version; docker build -q -t other:1 app
        printf '#!/bin/sh\n[ $1 != save ] || %s tag other:1 shop_web\nexec %s "$@"\n' $(command -v docker docker) >docker
        chmod +x docker"#));
    let raced =
        format!("{DOCKER}; echo 3 >app/version; admin stack deploy --build -c compose.yml shop");
    laptop.fails(&raced, "is not the one that was just built");
}

#[muster_lab::test(full(docker))]
fn a_dry_run_sees_the_newer_build_that_the_deployment_would_push() {
    require!(busybox::present());
    let laptop = laptop(2);
    laptop.write(
        "compose.yml",
        &COMPOSE.replace("build: app", "image: mine:1"),
    );
    let run = |script: &str| laptop.ok(&format!("{DOCKER}; {script}"));
    run(
        "echo 1 >app/version; docker build -q -t mine:1 app; admin image push mine:1
        admin stack deploy -c compose.yml shop",
    );
    let images = run("admin image ls --cluster --quiet");

    run("echo 2 >app/version; docker build -q -t mine:1 app");
    let plan = run("admin stack deploy --dry-run -c compose.yml shop");
    assert!(plan.contains("replace shop_web.1"), "{plan}");
    assert_eq!(run("admin image ls --cluster --quiet"), images);
}

/// Runs a script on the host of the engine that builds, and returns its output.
fn beside_builder(laptop: &Laptop, script: &str) -> String {
    let mut shell = laptop.shell(0, &format!("{DOCKER}; {script}"));
    let output = shell.output().expect("bash runs");
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{script}: {said}");
    said
}

/// Lists the calls of docker in the file `calls`. Before a push, it records the endpoint's status for two users.
const RECORDING_DOCKER: &str = r#"cat >docker <<END
#!/bin/bash
echo \$1 >>$HOME/calls
[ \$1 != push ] || for user in 0 65534; do
    setpriv --reuid \$user curl -qs -o /dev/null -w "\$user %{http_code}\n" http://\${4%%/*}/v2/ >>$HOME/calls
done
[ \$1 != rmi ] || [ ! -S /dev/fd/3 ] || echo holds the port >>$HOME/calls
exec $(command -v docker) "\$@"
END
chmod +x docker"#;

#[muster_lab::test(full(docker))]
fn an_edit_moves_no_layer_of_the_base() {
    const BASE_BYTES: u64 = 16_000_000;
    require!(busybox::present().and_then(|()| command(&["curl", "--version"])));
    let laptop = laptop(2);
    let node = laptop.cluster[1].node_id();
    let service = format!(
        "{{build: site, deploy: {{update_config: {{monitor: 1s}}, placement: {{constraints: [node.id=={node}]}}}}}}"
    );
    laptop.write(
        "compose.yml",
        &format!("services: {{api: {service}, web: {service}}}"),
    );
    let run = |script: &str| beside_builder(&laptop, script);
    run(&format!(
        "head -c {BASE_BYTES} /dev/urandom >app/version; docker build -q -t base:1 app
        mkdir site; printf 'FROM base:1\\nCOPY edit /\\n' >site/Dockerfile"
    ));
    run(RECORDING_DOCKER);
    // The bytes from the builder to the command, from the first node to the second, and from its daemon to its engine.
    let counters = || -> Vec<u64> {
        let said = run(r#"awk '$1 == "lo:" { print $10 }' /proc/net/dev
            awk 'NR > 2 && $1 != "lo:" { sum += $10 } END { printf "%.0f\n", sum }' /proc/net/dev
            awk '$1 == "wchar:" { print $2 }' /proc/$PID1/io"#);
        let counts = said.lines().map(|line| line.parse().expect("a number"));
        counts.collect()
    };
    let deploy = |edit: u32| -> Vec<u64> {
        let before = counters();
        run(&format!(
            ": >calls; echo {edit} >site/edit; admin stack deploy --build -c compose.yml shop"
        ));
        let pairs = counters().into_iter().zip(before);
        pairs.map(|(after, before)| after - before).collect()
    };

    let first = deploy(1);
    assert!(first[1] > BASE_BYTES && first[2] > BASE_BYTES, "{first:?}");
    if muster_lab::docker::has_containerd_store() {
        let calls = laptop.ok("cat calls");
        assert!(!calls.contains("save"), "{calls}");
    }
    for edit in [2, 3] {
        let moved = deploy(edit);
        assert!(
            moved.iter().all(|bytes| *bytes < BASE_BYTES / 4),
            "{moved:?}"
        );
        let calls = laptop.ok("cat calls");
        assert!(!calls.contains("save"), "{calls}");
        for call in ["build", "tag"] {
            let count = calls.lines().filter(|line| *line == call).count();
            assert_eq!(count, 1, "{calls}");
        }
        assert!(calls.contains("0 200\n65534 000"), "{calls}");
        laptop.until("grep 'holds the port' calls");
        for name in ["shop_api", "shop_web"] {
            let served = laptop.ok(&format!("admin exec {name} cat /edit"));
            assert_eq!(served, edit.to_string());
        }
    }
    laptop.until(&format!("{DOCKER}; {HAS_NO_PUSH_TAG}"));

    // The command is killed while the image has the endpoint's name.
    run(KILLING_DOCKER);
    let said = run("echo 4 >site/edit; admin stack build -c compose.yml shop || cat images");
    assert!(said.contains("muster-build"), "{said}");
    laptop.until(r#"[ -z "$(tr -d '\0' </proc/$(<pusher)/cmdline)" ]"#);
    laptop.until(&format!("{DOCKER}; {HAS_NO_PUSH_TAG}"));
}

const HAS_NO_PUSH_TAG: &str =
    "images=$(docker image ls --digests); [[ $images != *muster-build* ]]";
/// In place of a push, writes the files `images` and `pusher`, kills the command, and hangs.
const KILLING_DOCKER: &str = r#"rm docker; cat >docker.new <<END
#!/bin/bash
if [ \$1 = push ]; then
    $(command -v docker) image ls >$HOME/images
    echo \$\$ >$HOME/pusher
    kill -KILL \$PPID
    exec sleep 600
fi
exec $(command -v docker) "\$@"
END
mv docker.new docker; chmod +x docker"#;

/// The commands differ, and the images do not.
const TWO_BUILDS: &str = "services:
  api: {build: app}
  web: {build: {context: app, dockerfile: Dockerfile}, depends_on: [api]}
";

#[muster_lab::test(full(docker))]
fn an_engine_on_another_host_exports_an_id_once_and_pushes_nothing() {
    require!(busybox::present());
    let laptop = laptop(1);
    laptop.write("compose.yml", TWO_BUILDS);
    // Both builds then come from the cache, so they have one id with every builder.
    laptop.ok(&format!(
        "{DOCKER}; echo 1 >app/version; docker build -q app"
    ));
    laptop.ok(RECORDING_DOCKER);
    laptop.ok(&format!("{DOCKER}; admin stack build -c compose.yml shop"));
    assert_eq!(laptop.ok("grep -xE 'save|push' calls"), "save");
    let images = laptop.ok("admin image ls --cluster");
    assert!(
        images.contains("shop_api") && images.contains("shop_web"),
        "{images}"
    );
}

/// A builder like buildx. Each build waits until the other one has started, and then fails.
const MEETING_DOCKER: &str = r#"#!/bin/bash
[ "$2" != --help ] || { echo --load; exit; }
[ "$1" = build ] || exit 1
touch $3.started
for _ in {1..600}; do
    [ -e shop_api.started -a -e shop_web.started ] && { echo "met the other build" >&2; break; }
    sleep 0.1
done
exit 1
"#;

#[muster_lab::test(full(docker))]
fn builds_run_together_and_their_lines_name_the_image() {
    require!(busybox::present());
    let laptop = laptop(1);
    laptop.write("compose.yml", TWO_BUILDS);
    laptop.write("docker", MEETING_DOCKER);
    let said = laptop.fails(
        &format!("{DOCKER}; chmod +x docker; admin stack build -c compose.yml shop"),
        "nothing was changed: the build of shop_",
    );
    assert!(
        said.contains("shop_api | met the other build")
            || said.contains("shop_web | met the other build"),
        "{said}"
    );
}
