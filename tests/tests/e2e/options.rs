//! Options that Compose files give to the containers of a stack, as the engine and the processes in the
//! containers see them.

use std::{fs, net::Ipv4Addr};

use muster_demo::load;
use muster_lab::{reserve_port, wait};
use muster_tests::{
    binary,
    daemon::Daemon,
    engine::{self, Images, Volumes, inside::ContainerProcess},
};

const STACK: &str = r#"
services:
  web:
    image: IMAGE
    ports: ["PORT:8000"]
    environment: {CITY: Kiel}
    sysctls: {net.core.somaxconn: 777}
    group_add: ["4242"]
    oom_score_adj: 321
    tty: true
    stdin_open: true
    logging: {driver: json-file, options: {max-size: 1m}}
    configs: [{source: site, target: /etc/site}]
    volumes:
      - data:/data
      - /scratch
configs:
  site:
    template_driver: golang
    content: '{{.Service.Name}} in {{env "CITY"}}'
volumes:
  data:
    driver_opts: {type: tmpfs, device: tmpfs, o: size=3m}
"#;

/// A stack on a cluster of one node.
struct Shop {
    // Dropped in this order.
    daemon: Daemon,
    _volumes: Volumes,
    images: Images,
    dir: tempfile::TempDir,
    name: String,
    port: u16,
}

impl Shop {
    fn start() -> Self {
        let port = reserve_port();
        let name = format!("shop{port}");
        Self {
            daemon: Daemon::cluster(binary(), engine::real()),
            _volumes: Volumes(vec![format!("{name}_data")]),
            images: Images::make(&["1.0.0"]),
            dir: tempfile::tempdir().expect("a temporary directory"),
            name,
            port,
        }
    }

    /// Writes the file of the stack with a change, and returns its path.
    fn file(&self, from: &str, to: &str) -> String {
        let text = STACK
            .replace("IMAGE", &self.images.name("1.0.0"))
            .replace("PORT", &self.port.to_string())
            .replace(from, to);
        let file = self.dir.path().join("compose.yml");
        fs::write(&file, text).expect("a file");
        file.display().to_string()
    }

    /// Returns the content of a file in the container.
    fn read(&self, path: &str) -> Result<String, String> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        let target = (Ipv4Addr::LOCALHOST, self.port).into();
        let response = runtime.block_on(load::get_path(target, &format!("/file?path={path}")));
        response.map_err(|error| error.to_string())
    }

    fn check_inside(&self) {
        let read = |path| self.read(path).expect("the app responds");
        assert_eq!(read("/proc/sys/net/core/somaxconn").trim(), "777");
        assert_eq!(read("/proc/self/oom_score_adj").trim(), "321");
        let status = read("/proc/self/status");
        let groups = status.lines().find(|line| line.starts_with("Groups:"));
        assert!(
            groups.is_some_and(|groups| groups.contains("4242")),
            "{status}"
        );
        let mounts = read("/proc/self/mounts");
        let data = mounts.lines().find(|line| line.contains(" /data "));
        assert!(
            data.is_some_and(|data| data.starts_with("tmpfs ") && data.contains("size=3072k")),
            "{mounts}"
        );
        assert_eq!(read("/etc/site"), format!("{}_web in Kiel", self.name));
    }

    fn check_engine(&self) {
        let containers = engine::containers(&self.daemon.cluster_id());
        let [container] = containers.as_slice() else {
            panic!("{containers:?}")
        };
        let inside = ContainerProcess::of(&container.id).expect("the container runs");
        assert!(inside.input().starts_with("/dev/pts/"));
        let mounts = inside.read("mounts");
        assert!(mounts.contains(" /scratch "), "{mounts}");
        // Docker Engine keeps the option, and the embedded engine its value.
        let notes = engine::notes(&container.id);
        let limits = [r#""max-size":"1m""#, r#""file_bytes":1048576"#];
        assert!(limits.iter().any(|limit| notes.contains(limit)), "{notes}");
    }
}

#[muster_lab::test(full(embedded, docker))]
fn a_stack_has_its_options_in_the_containers() {
    let shop = Shop::start();
    let web = format!("{}_web", shop.name);
    // The network is on this machine, beside those of other clusters.
    let pool = format!("10.{}.0.0/16", rand::random_range(100..128));
    shop.daemon
        .ok(&["cluster", "update", "--address-pool", &pool]);
    let file = shop.file("", "");
    shop.daemon
        .ok(&["stack", "deploy", "--quiet", "-c", &file, &shop.name]);
    wait::until("the app to respond", || shop.read("/etc/site").map(drop));
    shop.check_inside();
    shop.check_engine();

    // The output of a terminal has another form.
    let logs = shop.daemon.ok(&["service", "logs", "--raw", &web]);
    assert!(!logs.is_empty() && !logs.contains('\r'), "{logs:?}");

    let file = shop.file("size=3m", "size=4m");
    let deploy = [
        "stack", "deploy", "--quiet", "--detach", "-c", &file, &shop.name,
    ];
    shop.daemon.ok(&deploy);
    wait::until("the reason why the volume cannot be used", || {
        let shown = shop.daemon.ok(&["service", "ps", "--no-trunc", &web]);
        if shown.contains("exists on this node with other options (o)") {
            Ok(())
        } else {
            Err(shown)
        }
    });
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_volume_that_cannot_be_used_is_explained() {
    let images = Images::make(&["1.0.0"]);
    let name = format!("gone{}", reserve_port());
    let _volumes = Volumes(vec![format!("{name}-directory")]);
    let daemon = Daemon::cluster(binary(), engine::real());
    let missing = "volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/no/such/directory";
    for (service, options, expected) in [
        ("directory", missing, "check the options of its driver"),
        ("plugin", "volume-driver=no-such-driver", "no-such-driver"),
    ] {
        let mount = format!("type=volume,source={name}-{service},target=/data,{options}");
        let create = [
            "service", "create", "--quiet", "--detach", "--name", service,
        ];
        let image = images.name("1.0.0");
        daemon.ok(&[&create[..], &["--mount", &mount, &image]].concat());
        wait::until("the reason of the failure", || {
            let shown = daemon.ok(&["service", "ps", "--no-trunc", service]);
            if shown.contains(expected) {
                Ok(())
            } else {
                Err(shown)
            }
        });
        daemon.ok(&["service", "rm", service]);
    }
}

#[muster_lab::test(full(embedded), release(docker))]
fn logs_of_a_driver_that_cannot_be_read_say_so() {
    let images = Images::make(&["1.0.0"]);
    let daemon = Daemon::cluster(binary(), engine::real());
    let image = images.name("1.0.0");
    let create = ["service", "create", "--quiet", "--name", "web"];
    daemon.ok(&[&create[..], &["--log-driver", "none", &image]].concat());
    let said = daemon.run(&["service", "logs", "web"]).stderr;
    assert!(
        said.contains("the log cannot be read: its driver keeps no lines"),
        "{said}"
    );
}
