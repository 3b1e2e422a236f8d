//! Projects in real directories, against what a cluster reports.

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use expect_test::expect;
use muster_compose::{Findings, Stack};
use muster_proto::v1::{
    ComposeProject, NodeSilence,
    compose_project::{
        self, Container, DockerNetwork, NetworkMember, container::State, mount::Source,
    },
    find_project_response::PinnedVolume,
};
use muster_types::{
    mount::MountSource,
    project::{SOURCE_LABEL, source_label},
    validate,
};

use super::{ClusterView, ProjectFlags, mounts, networks, takeover};
use crate::environment::ProcessEnvironment;

/// A checkout of the project `shop`.
struct Checkout(tempfile::TempDir);

impl Checkout {
    /// A name with a slash at its end is a directory, and one with `+` at its start is a file past the limit.
    fn with(names: &str) -> Self {
        let checkout = Self(tempfile::tempdir().unwrap());
        for name in names.split_whitespace() {
            let path = checkout.dir().join(name.trim_start_matches('+'));
            fs::create_dir_all(if name.ends_with('/') {
                &path
            } else {
                path.parent().unwrap()
            })
            .unwrap();
            if name.starts_with('+') {
                fs::File::create(path).unwrap().set_len(1 << 40).unwrap();
            } else if !name.ends_with('/') {
                fs::write(path, "text").unwrap();
            }
        }
        checkout
    }

    fn dir(&self) -> PathBuf {
        self.0.path().join("shop")
    }

    /// Each service is `key: mount mount`. Returns the mounts of the stack with its notes and findings. The node
    /// `empty` is assumed to have no data.
    fn up(&self, services: &[&str], cluster: &mut ClusterView) -> String {
        let mut text = "services:\n".to_owned();
        for (key, mounts) in services
            .iter()
            .filter_map(|service| service.split_once(": "))
        {
            let mounts: Vec<_> = mounts.split(' ').collect();
            writeln!(text, "  {key}: {{image: 'app:1', volumes: {mounts:?}}}").unwrap();
        }
        let file = self.dir().join("compose.yml");
        let mut findings = Findings::default();
        fs::create_dir_all(self.dir()).unwrap();
        fs::write(&file, text).unwrap();
        let flags = ProjectFlags {
            file: vec![file],
            project_name: Some("shop".to_owned()),
            ..ProjectFlags::default()
        };
        let project = flags.load(&ProcessEnvironment, &mut findings).unwrap();
        let mut stack = project.stack("shop", &mut findings);
        let (mut review, warnings) = takeover::check(&stack, cluster, false);
        review
            .obstacles
            .extend(takeover::check_data(&stack, cluster, &["empty".to_owned()]));
        networks::check(&stack, cluster, &[], &mut review);
        let obstacles = review.all_obstacles();
        takeover::adopt_unnamed_volumes(&mut stack, cluster, &mut findings);
        let placed = mounts::place(&mut stack, &project.origin, cluster, &mut findings);
        if !findings.has_errors() {
            takeover::check_mounts(&stack, cluster, &mut findings);
        }
        let said = findings.list().into_iter().map(|finding| finding.text);
        let mut lines: Vec<_> = obstacles.into_iter().chain(warnings).chain(said).collect();
        if !findings.has_errors() {
            lines.extend(describe(&stack).into_iter().chain(placed.notes));
            lines.extend(placed.missing_note);
            deploy(&stack, cluster);
        }
        lines
            .join("\n")
            .replace(self.dir().to_str().unwrap(), "/HERE")
            + "\n"
    }
}

fn describe(stack: &Stack) -> Vec<String> {
    let mut lines = Vec::new();
    for (key, service) in &stack.services {
        validate::service_spec(&service.spec, 0).unwrap();
        let container = &service.spec.task.container;
        lines.extend(container.mounts.iter().map(|mount| {
            let part = mount
                .volume_part()
                .map(|part| format!(" {part:?}"))
                .unwrap_or_default();
            let source = mount.data_source().unwrap_or_default();
            let mode = if mount.read_only { " ro" } else { "" };
            format!("{key} {} <- {source}{part}{mode}", mount.target)
        }));
        lines.extend(
            container
                .files
                .iter()
                .map(|file| format!("{key} {} <- {:?} {}", file.target, file.layout, file.name)),
        );
    }
    lines
}

/// Pins the volumes as the managers do.
fn deploy(stack: &Stack, cluster: &mut ClusterView) {
    cluster.services = stack
        .services
        .values()
        .map(|service| service.spec.clone())
        .collect();
    for spec in &cluster.services {
        for mount in &spec.task.container.mounts {
            let (name, labels) = match &mount.source {
                MountSource::Volume { name, options } => {
                    (name.replace("{{.Task.Slot}}", "1"), options.labels.clone())
                }
                MountSource::Bind { path, .. } => {
                    let source = spec.labels.get(&source_label(path));
                    (
                        path.clone(),
                        source
                            .map(|source| (SOURCE_LABEL.to_owned(), source.clone()))
                            .into_iter()
                            .collect(),
                    )
                }
                MountSource::Tmpfs { .. } => continue,
            };
            if cluster
                .project
                .volumes
                .iter()
                .all(|volume| volume.name != name)
            {
                let node_name = "host1".to_owned();
                cluster.project.volumes.push(PinnedVolume {
                    name,
                    labels,
                    node_name,
                });
            }
        }
    }
}

fn with_node(project: ComposeProject) -> ClusterView {
    let mut cluster = ClusterView::default();
    cluster.project.nodes.insert("host1".to_owned(), project);
    cluster
}

fn of_compose(state: State, mounts: &[(&str, Source)]) -> ComposeProject {
    let mount = |(target, source): &(&str, Source)| compose_project::Mount {
        target: (*target).to_owned(),
        source: Some(source.clone()),
    };
    let container = Container {
        name: "shop-db-1".to_owned(),
        service: "db".to_owned(),
        state: state.into(),
        mounts: mounts.iter().map(mount).collect(),
        ports: None,
    };
    ComposeProject {
        containers: vec![container],
        working_dir: "/srv/shop".to_owned(),
        ..ComposeProject::default()
    }
}

const SHOP: [&str; 2] = [
    "db: ./pg:/data ./init.sql:/init.sql ./public/uploads:/uploads",
    "web: ./site.conf:/etc/site.conf:ro ./public:/srv:ro ./caddy:/etc/caddy ./caddy/sites:/sites:ro",
];
const SHOP_FILES: &str =
    "site.conf init.sql public/index.html public/uploads/.gitkeep caddy/Caddyfile caddy/sites/a";

#[test]
fn from_a_laptop_files_travel_and_data_gets_volumes_that_any_checkout_finds() {
    let mut cluster = ClusterView::default();
    expect![[r#"
        db /data <- shop_project.pg
        db /init.sql <- shop_project.init-sql-d3386346 File
        db /uploads <- shop_project.public-uploads-c46d9fb2
        db /init.sql <- Seed shop_files.init-sql-d3386346
        db /uploads <- Seed shop_files.public-uploads-c46d9fb2
        web /srv/uploads <- shop_project.public-uploads-c46d9fb2 ro
        web /etc/caddy <- shop_project.caddy
        web /sites <- shop_project.caddy Below("sites") ro
        web /etc/site.conf <- Tree shop_files.site-conf-b24974b7
        web /srv <- Tree shop_files.public
        web /srv/uploads <- Seed shop_files.public-uploads-c46d9fb2
        web /etc/caddy <- Seed shop_files.caddy
        web /sites <- Seed shop_files.caddy
        read-only files travel with the stack: ./public and ./site.conf
        ./caddy is kept in the new volume shop_project.caddy; each `muster up` copies your files into it, but overwrites none that a task has changed
        ./pg is kept in the new volume shop_project.pg, which starts empty
        ./public/uploads is kept in the new volume shop_project.public-uploads-c46d9fb2, which starts empty
        writable files are copied into volumes, and what tasks write does not reach this machine: ./init.sql; add :ro where tasks only read
    "#]].assert_eq(&Checkout::with(SHOP_FILES).up(&SHOP, &mut cluster));
    let first = cluster.services.clone();
    // It has local data that is too large to send, and lacks directories that the first one had.
    let said =
        Checkout::with("site.conf init.sql public/index.html +pg/base").up(&SHOP, &mut cluster);
    for advice in ["is kept in", "travel with the stack", "are copied"] {
        assert!(!said.contains(advice), "{said}");
    }
    assert_eq!(cluster.services, first);
}

#[test]
fn on_a_node_data_stays_in_place_also_after_down_and_from_a_laptop() {
    let mut cluster = with_node(ComposeProject {
        has_directory: true,
        ..ComposeProject::default()
    });
    let node = Checkout::with(&format!("{SHOP_FILES} +pg/base"));
    expect![[r#"
        db /data <- /HERE/pg
        db /init.sql <- /HERE/init.sql
        db /uploads <- /HERE/public/uploads
        web /srv/uploads <- /HERE/public/uploads ro
        web /etc/caddy <- /HERE/caddy
        web /sites <- /HERE/caddy/sites ro
        web /etc/site.conf <- Tree shop_files.site-conf-b24974b7
        web /srv <- Tree shop_files.public
        read-only files travel with the stack: ./public and ./site.conf
        ./caddy stays where it is
        ./init.sql stays where it is
        ./pg stays where it is
        ./public/uploads stays where it is, and is empty
    "#]]
    .assert_eq(&node.up(&SHOP, &mut cluster));
    let first = std::mem::take(&mut cluster.services);
    let said = Checkout::with("pg/base").up(&["db: ./pg:/data"], &mut cluster);
    assert!(said.starts_with("./pg has files here, but"), "{said}");
    cluster.project.nodes.clear();
    Checkout::with(SHOP_FILES).up(&SHOP, &mut cluster);
    assert_eq!(cluster.services, first);
}

#[test]
fn data_keeps_its_home_when_the_file_mounts_more_or_less_of_it() {
    let checkout = Checkout::with("");
    let mut cluster = ClusterView::default();
    let steps = ["db: ./a/b:/b", "db: ./a:/a", "db: ./a/b/c:/c ./a/d:/d:ro"];
    expect![[r#"
        db /b <- shop_project.a-b-906f2a18
        ./a/b is kept in the new volume shop_project.a-b-906f2a18, which starts empty

        db /a <- shop_project.a
        db /a/b <- shop_project.a-b-906f2a18
        ./a is kept in the new volume shop_project.a, which starts empty

        db /c <- shop_project.a-b-906f2a18 Below("c")
        db /d <- shop_project.a Below("d") ro
    "#]]
    .assert_eq(
        &steps
            .map(|step| checkout.up(&[step], &mut cluster))
            .join("\n"),
    );
}

#[test]
fn data_of_stack_deploy_and_restored_data_are_found_or_named() {
    let checkout = Checkout::with("+media/film conf/a");
    let mut cluster = ClusterView::default();
    checkout.up(
        &["db: /srv/releases/7/pg:/data /mnt/minio/other:/x"],
        &mut cluster,
    );
    cluster.services[0].task.has_compose_semantics = false;
    for name in ["shop_project.media", "shop_project.conf"] {
        cluster.project.volumes.push(PinnedVolume {
            name: name.to_owned(),
            ..PinnedVolume::default()
        });
    }
    let services = ["db: ./pg:/data ./other:/other ./media:/media ./conf:/conf"];
    let mut removed = ClusterView {
        services: Vec::new(),
        ..cluster.clone()
    };
    let mut restored = ClusterView {
        ownerless_volumes: vec!["/srv/shop/pg".to_owned()],
        ..ClusterView::default()
    };
    let said =
        [&mut cluster, &mut removed, &mut restored].map(|cluster| checkout.up(&services, cluster));
    expect![[r#"
        db /data <- /srv/releases/7/pg
        db /other <- shop_project.other
        db /media <- shop_project.media
        db /conf <- shop_project.conf
        db /conf <- Seed shop_files.conf
        ./conf is kept in the new volume shop_project.conf; each `muster up` copies your files into it, but overwrites none that a task has changed
        ./media is kept in the new volume shop_project.media; the files of this machine are not sent, but `muster cp` copies them
        ./other is kept in the new volume shop_project.other, which starts empty
        ./pg stays in /srv/releases/7/pg on its node

        the cluster has data in /mnt/minio/other, which may be that of ./other; write that path here, or run `muster volume rm /mnt/minio/other`, which leaves its files alone
        ./media does not fit into the 16MiB and 20000 files that travel with one stack; build it into the image, or put it on a node and write its absolute path

        the cluster has data in /srv/shop/pg, which may be that of ./pg; write that path here, or run `muster volume rm /srv/shop/pg`, which leaves its files alone
        ./media does not fit into the 16MiB and 20000 files that travel with one stack; build it into the image, or put it on a node and write its absolute path
    "#]].assert_eq(&said.join("\n"));
}

#[test]
fn files_that_were_sent_never_give_way_to_an_older_or_an_empty_directory() {
    let mounts = [("/dist", Source::Path("/srv/shop/dist".to_owned()))];
    let services = ["db: ./dist:/dist:ro"];
    let mut cluster = with_node(of_compose(State::Removed, &mounts));
    Checkout::with("dist/index.html").up(&services, &mut cluster);
    let first = cluster.services.clone();
    let said = ["", "+dist/film"].map(|names| Checkout::with(names).up(&services, &mut cluster));
    expect![[r#"
        db /dist <- Tree shop_files.dist
        these are missing here, so they stay as deployed or start empty: ./dist

        ./dist does not fit into the 16MiB and 20000 files that travel with one stack; build it into the image, or put it on a node and write its absolute path
    "#]].assert_eq(&said.join("\n"));
    assert_eq!(cluster.services, first);
}

#[test]
fn a_takeover_does_not_start_on_other_data() {
    let mounts = [("/data", Source::Path("/mnt/pg".to_owned()))];
    let checkout = Checkout::with("");
    let mut cluster = with_node(of_compose(State::Removed, &mounts));
    let elsewhere = checkout.up(&["db: ./pg:/data"], &mut cluster);
    assert!(
        elsewhere.contains("for /data in /mnt/pg, and the service would start on"),
        "{elsewhere}"
    );
    assert_eq!(
        checkout.up(&["db: /mnt/pg:/data"], &mut cluster),
        "db /data <- /mnt/pg\n"
    );

    // The node was wrongly assumed to be empty during the first deployment.
    let mut cluster = ClusterView::default();
    checkout.up(&["db: ./pg:/data"], &mut cluster);
    let mounts = [("/data", Source::Path("/srv/shop/pg".to_owned()))];
    cluster.project.nodes = with_node(of_compose(State::Removed, &mounts)).project.nodes;
    cluster.services.clear();
    let said = checkout.up(&["db: ./pg:/data"], &mut cluster);
    assert!(
        said.contains("`muster volume rm shop_project.pg`"),
        "{said}"
    );
}

#[test]
fn a_new_service_needs_the_report_of_every_node() {
    let checkout = Checkout::with("");
    let mut cluster = ClusterView::default();
    let silent = [
        ("empty", NodeSilence::Unreachable),
        ("host1", NodeSilence::Unreachable),
        ("host2", NodeSilence::EngineFailed),
        ("host3", NodeSilence::EngineFailed),
    ];
    cluster.project.silent_nodes = silent
        .map(|(node, why)| (node.to_owned(), why.into()))
        .into();
    expect![[r#"
        Docker Compose may have data of this project on host1, where the daemon does not respond; try again when it is back, or add `--assume-empty host1` if there is none
        Docker Compose may have data of this project on host2 and host3, where Docker Engine does not respond; repair it, or add `--assume-empty host2,host3` if there is none
        db /a <- /a
    "#]].assert_eq(&checkout.up(&["db: /a:/a"], &mut cluster));
    assert_eq!(checkout.up(&["db: /a:/a"], &mut cluster), "db /a <- /a\n");
    let said = checkout.up(&["db: /a:/a", "search: /b:/b"], &mut cluster);
    assert!(said.contains("--assume-empty host1"), "{said}");
}

#[test]
fn a_project_whose_containers_no_node_saw_is_taken_over_only_on_its_node() {
    let mut project = of_compose(
        State::Removed,
        &[("", Source::Volume("shop_cache".to_owned()))],
    );
    project.containers[0].service.clear();
    project.working_dir.clear();
    for (service, has_directory, is_refused) in [
        ("db: ./pg:/data", false, true),
        ("db: ./pg:/data", true, false),
        ("db: ./missing:/data", true, true),
        ("db: ./pg:/data:ro", false, false),
    ] {
        let mut cluster = with_node(ComposeProject {
            has_directory,
            ..project.clone()
        });
        for is_first in [true, false] {
            let said = Checkout::with("pg/base").up(&[service], &mut cluster);
            assert_eq!(
                said.contains("--assume-empty host1"),
                is_refused && is_first,
                "{said}"
            );
            cluster.services.clear();
        }
    }
}

#[test]
fn the_unnamed_volumes_of_several_containers_are_not_left_behind_unseen() {
    let mut project = of_compose(
        State::Removed,
        &[("/data", Source::UnnamedVolume("0a".repeat(32)))],
    );
    project.containers.extend_from_within(..);
    let said = Checkout::with("").up(&["db: /data"], &mut with_node(project));
    assert!(said.contains("their own data for shop_db:/data"), "{said}");
}

#[test]
fn a_directory_that_other_projects_may_share_gets_one_warning() {
    let checkout = Checkout::with("");
    let mut cluster = ClusterView::default();
    for warnings in [1, 0] {
        let said = checkout.up(&["db: ../media:/media ./own:/own"], &mut cluster);
        assert_eq!(
            said.matches("of this stack alone").count(),
            warnings,
            "{said}"
        );
    }
}

#[test]
fn what_cannot_travel_is_refused_with_the_next_step() {
    let checkout = Checkout::with("+large/file +data/file");
    let said = checkout.up(
        &["db: ./large:/a:ro ./data:/b ./site.conf:/etc/site.conf ./conf.d:/etc/conf.d ./data.ms:/data.ms"],
        &mut ClusterView::default(),
    );
    expect![[r#"
        ./large does not fit into the 16MiB and 20000 files that travel with one stack; build it into the image, or put it on a node and write its absolute path
        ./data does not fit into the 16MiB and 20000 files that travel with one stack; copy its data once with `tar -c -C /HERE/data . | muster volume import --node NODE shop_project.data` and repeat this command, or move it away to start empty
        there is no ./site.conf; create that file or directory
    "#]].assert_eq(&said);
    assert!(!Path::new(&checkout.dir().join("site.conf")).exists());
}

#[test]
fn a_directory_that_is_too_large_is_deployed_after_its_import() {
    let checkout = Checkout::with("+web/large web/auth.php");
    let services = [
        "php: ./web:/web",
        "mail: ./web:/web:ro ./web/auth.php:/auth.php",
    ];
    let mut cluster = ClusterView::default();
    let said = checkout.up(&services, &mut cluster);
    assert!(said.contains("--node NODE shop_project.web`"), "{said}");
    cluster.project.volumes.push(PinnedVolume {
        name: "shop_project.web".to_owned(),
        node_name: "host1".to_owned(),
        ..PinnedVolume::default()
    });
    let said = checkout.up(&services, &mut cluster);
    for line in [
        "php /web <- shop_project.web",
        "mail /web <- shop_project.web ro",
        "mail /auth.php <- shop_project.web Below",
        "`muster cp` copies them",
    ] {
        assert!(said.contains(line), "{line}: {said}");
    }
}

#[test]
fn a_project_of_compose_is_taken_over_with_all_of_its_data() {
    let path = |path: &str| Source::Path(format!("/srv/shop/{path}"));
    let mounts = [
        ("/data", path("pg")),
        ("/app.ini", path("app.ini")),
        ("/certs", path("certs")),
        ("/conf", path("conf")),
        ("/declared", Source::UnnamedVolume("0a".repeat(32))),
    ];
    let services = ["db: ./pg:/data ./app.ini:/app.ini ./certs:/certs:ro ./conf:/conf:ro"];
    let checkout = Checkout::with("app.ini conf/a pg/stale");
    let running = checkout.up(
        &services,
        &mut with_node(of_compose(State::Running, &mounts)),
    );
    let step =
        "on node host1 (shop-db-1); stop it there with `docker compose -p shop down`, without -v";
    assert!(running.contains(step), "{running}");

    let mut cluster = with_node(of_compose(State::Removed, &mounts));
    expect![[r#"
        db /declared <- 0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a
        db /data <- /srv/shop/pg
        db /app.ini <- /srv/shop/app.ini
        db /certs <- /srv/shop/certs ro
        db /conf <- Tree shop_files.conf
        read-only files travel with the stack: ./conf
        ./app.ini stays in /srv/shop/app.ini on its node; the files of this machine are not sent, but `muster cp` copies them
        ./pg stays in /srv/shop/pg on its node; the files of this machine are not sent, but `muster cp` copies them
        ./certs stays in /srv/shop/certs on its node
    "#]].assert_eq(&checkout.up(&services, &mut cluster));
    let first = cluster.services.clone();
    cluster.project.nodes.clear();
    for is_down in [false, true] {
        cluster.services.retain(|_| !is_down);
        checkout.up(&services, &mut cluster);
        assert_eq!(cluster.services, first);
    }

    let of_other = ComposeProject {
        has_other_engine: true,
        ..of_compose(State::Stopped, &mounts[4..])
    };
    expect![[r#"
        Docker's volume 0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a on node host1 has data of this project, and that node runs the embedded engine; start its daemon with --engine docker, or copy the data there with `tar -c -C "$(docker volume inspect -f '{{.Mountpoint}}' 0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a)" . | muster volume import shop_db.1.declared`
        Docker may start the stopped containers of this project on node host1 again (shop-db-1); remove them there with `docker compose -p shop down`, without -v
        db /declared <- shop_db.{{.Task.Slot}}.declared
    "#]].assert_eq(&checkout.up(&["db: /declared"], &mut with_node(of_other)));
}

#[test]
fn a_writable_file_keeps_the_volume_that_it_has_and_otherwise_its_path() {
    let checkout = Checkout::with("users.json");
    let services = ["db: ./users.json:/users.json"];
    let on_node = ComposeProject {
        has_directory: true,
        ..ComposeProject::default()
    };
    let said = checkout.up(&services, &mut with_node(on_node.clone()));
    assert!(
        said.starts_with("db /users.json <- /HERE/users.json\n"),
        "{said}"
    );

    let mut cluster = ClusterView::default();
    checkout.up(&services, &mut cluster);
    let first = cluster.services.clone();
    cluster.project.nodes = with_node(on_node).project.nodes;
    checkout.up(&services, &mut cluster);
    assert_eq!(cluster.services, first);
}

#[test]
fn compose_keeps_running_while_a_container_would_be_cut_off() {
    for is_connected in [false, true] {
        let proxy = NetworkMember {
            name: "edge-proxy-1".to_owned(),
            project: "edge".to_owned(),
            service: "proxy".to_owned(),
            is_connected,
        };
        let network = DockerNetwork {
            subnets: Vec::new(),
            members: vec![proxy],
        };
        let mut project = of_compose(State::Running, &[]);
        project.networks.insert("shop_default".to_owned(), network);
        let said = Checkout::with("").up(&["db: /a:/a"], &mut with_node(project));
        let connection = "`muster network connect --alias proxy shop_default edge-proxy-1`";
        assert_eq!(said.contains(connection), !is_connected, "{said}");
        assert_eq!(
            said.contains("docker compose -p shop down"),
            is_connected,
            "{said}"
        );
    }
}

#[test]
fn standby_false_follows_a_source_to_its_home_but_never_leaves_out_the_data_around_it() {
    let checkout = Checkout::with("cache/ data/tmp/");
    let file = checkout.dir().join("compose.yml");
    let text = "
services:
  web:
    image: 'app:1'
    volumes:
      - {type: bind, source: ./cache, target: /cache, x-muster: {standby: false}}
      - {type: bind, source: ./data, target: /data}
      - {type: bind, source: ./data/tmp, target: /scratch, x-muster: {standby: false}}
";
    fs::write(&file, text).unwrap();
    let flags = ProjectFlags {
        file: vec![file],
        project_name: Some("shop".to_owned()),
        ..ProjectFlags::default()
    };
    let mut findings = Findings::default();
    let project = flags.load(&ProcessEnvironment, &mut findings).unwrap();
    let mut stack = project.stack("shop", &mut findings);
    mounts::place(
        &mut stack,
        &project.origin,
        &ClusterView::default(),
        &mut findings,
    );

    let spec = &stack.services["web"].spec;
    assert!(spec.declines_standby_of("shop_project.cache"));
    assert!(!spec.declines_standby_of("shop_project.data"));
    let warnings = findings.list();
    let is_about_part = |text: &str| text.starts_with("standby: false has no effect on ./data/tmp");
    assert!(
        warnings.iter().any(|finding| is_about_part(&finding.text)),
        "{warnings:?}"
    );
}
