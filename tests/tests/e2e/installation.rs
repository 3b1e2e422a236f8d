//! `muster cluster setup` and `muster cluster upgrade`, run from a laptop against empty servers with systemd and sshd.
//!
//! The scenarios are the shell functions in the directory `installation`. They print each command with its output, and
//! their seconds in lines that begin with `FIGURE`.

use std::{
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
    process::Command,
    thread,
};

use muster_demo::{image::Image, load::Load};
use muster_lab::{
    command::output,
    hosts::Hosts,
    require,
    server::{self, Server},
};
use muster_tests::{
    binary,
    busybox::ImageFiles,
    daemon::copy_binary,
    released::{self, ReleasedBinary},
};
use serde_json::json;

const SERVER_NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// A laptop with the command line, and servers without Muster. None has a route out.
struct Rental {
    // Fields are dropped in this order.
    laptop: Server,
    servers: Vec<Server>,
    _hosts: Hosts,
    /// The directory that all of them have at `/mnt`.
    shared: PathBuf,
}

fn present() -> Result<(), String> {
    server::present()?;
    require::static_busybox()?;
    require::command(&["dpkg-deb", "--version"])?;
    require::command(&["readelf", "--version"])?;
    require::command(&["ssh", "-V"])
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

impl Rental {
    fn boot(count: usize) -> Self {
        let hosts = Hosts::make(count + 1);
        let shared = hosts.dir().join("shared");
        fs::create_dir(&shared).expect("a directory");
        let mut keygen = Command::new("ssh-keygen");
        keygen.args(["-t", "ed25519", "-N", "", "-f"]);
        output(keygen.arg(shared.join("id_ed25519"))).expect("a key");

        let laptop = Server::boot(&hosts, count, "laptop", &shared).expect("the laptop boots");
        let mut servers = Vec::new();
        let mut names = "127.0.0.1 localhost laptop\n".to_owned();
        for (index, name) in SERVER_NAMES[..count].iter().enumerate() {
            let server = Server::boot(&hosts, index, name, &shared).expect("the server boots");
            writeln!(names, "{} {name}", server.address).expect("memory");
            servers.push(server);
        }
        fs::write(laptop.path("/etc/hosts"), names).expect("a file");
        copy_binary(binary(), &laptop.path("/usr/local/bin/muster"));

        let rental = Self {
            laptop,
            servers,
            _hosts: hosts,
            shared,
        };
        rental.package(Path::new(binary()), "dist");
        rental
    }

    /// Also writes the packages of the release to `released`, and the images.
    fn boot_for_upgrade(count: usize, release: &ReleasedBinary) -> Self {
        let rental = Self::boot(count);
        rental.package(&release.path(), "released");
        rental.write_project();
        let image = Image::new("web:1.0.0").expect("an image");
        rental.write_image("web.tar", "web:1.0.0", &image);
        rental
    }

    /// Sends requests to port 8000 of the first three servers during `work`. None may fail.
    fn with_requests(&self, work: impl FnOnce()) {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let mut loads = Vec::new();
        for server in &self.servers[..3] {
            let target = (server.address, 8000).into();
            loads.push(runtime.block_on(async { Load::start(target, 2) }));
        }
        work();
        for load in loads {
            let tally = runtime.block_on(load.finish());
            println!(
                "FIGURE: {} of {} requests failed",
                tally.failed, tally.requests
            );
            assert!(tally.requests > 0 && tally.failed == 0, "{tally:#?}");
        }
    }

    fn package(&self, binary: &Path, directory: &str) {
        let mut command = Command::new(repository().join("deploy/package.sh"));
        command.args(["--fast", "--binary"]).arg(binary);
        command.arg("--out").arg(self.shared.join(directory));
        output(&mut command).expect("the packages");
    }

    fn write_image(&self, file: &str, name: &str, image: &Image) {
        let archive = image.archive(name).expect("an archive");
        fs::write(self.shared.join(file), archive).expect("a file");
    }

    /// Writes the README's project to `shop`, and stand-ins for its images.
    fn write_project(&self) {
        let readme = fs::read_to_string(repository().join("README.md")).expect("the README");
        let lines: Vec<&str> = readme
            .lines()
            .skip_while(|line| *line != "    services:")
            .map_while(|line| line.strip_prefix("    "))
            .collect();
        fs::create_dir(self.shared.join("shop")).expect("a directory");
        fs::write(self.shared.join("shop/compose.yml"), lines.join("\n")).expect("a file");
        for (file, name) in [("nginx.tar", "nginx:1.29"), ("postgres.tar", "postgres:17")] {
            let image = ImageFiles::default().into_image(name, &json!({}));
            self.write_image(file, name, &image);
        }
    }

    /// Calls a function of a scenario's file on the laptop.
    #[track_caller]
    fn play(&self, file: &str, function: &str) {
        for name in ["laptop.sh", file] {
            let source = repository().join("tests/tests/e2e/installation").join(name);
            fs::copy(source, self.shared.join(name)).expect("a copy");
        }
        println!("\n== {function}");
        let script = format!(". ./laptop.sh; . ./{file}; {function}");
        let status = self.laptop.shell(&script).status().expect("nsenter runs");
        assert!(status.success(), "{function} in {file}: {status}");
    }
}

impl Drop for Rental {
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        for server in &self.servers {
            let script =
                "journalctl --unit muster --lines 60; cat /var/cache/muster-install/log || true";
            let log = output(&mut server.shell(script)).unwrap_or_else(|error| error.to_string());
            println!("== the logs of {}\n{log}", server.name);
        }
    }
}

#[muster_lab::test(full, minutes = 10)]
fn two_commands_lead_from_empty_hosts_to_a_project_with_https() {
    require!(present());
    let rental = Rental::boot(4);
    rental.write_project();
    rental.play("setup.sh", "serve_the_project");
    rental.play("setup.sh", "add_a_host_through_broken_connections");
    rental.play("setup.sh", "outlive_the_first_hosts");
}

#[muster_lab::test(full, minutes = 10)]
fn setup_rejects_bad_input_before_it_changes_a_host() {
    require!(present());
    let rental = Rental::boot(3);
    rental.play("setup.sh", "reject_unfit_hosts");
    rental.play("setup.sh", "reject_unfit_packages");
    rental.play("setup.sh", "open_a_firewall_as_printed");
    rental.play("setup.sh", "reject_unfit_clusters");
}

#[muster_lab::test(full, minutes = 10)]
fn an_upgrade_from_the_last_release_fails_no_request() {
    require!(present());
    let release = require!(ReleasedBinary::of(released::V0_3));
    let rental = Rental::boot_for_upgrade(3, &release);
    rental.play("upgrade.sh", "serve_a_project_with_the_release");
    rental.with_requests(|| rental.play("upgrade.sh", "upgrade_the_project"));
    rental.play("upgrade.sh", "repeat_and_reject_the_way_back");
}

#[muster_lab::test(full, minutes = 10)]
fn an_upgrade_stops_at_each_fault_and_the_same_command_continues() {
    require!(present());
    let release = require!(ReleasedBinary::of(released::V0_3));
    let rental = Rental::boot_for_upgrade(4, &release);
    rental.play("upgrade.sh", "form_a_locked_cluster");
    rental.play("upgrade.sh", "change_nothing_without_consent");
    rental.play("upgrade.sh", "reject_a_locked_manager");
    rental.with_requests(|| {
        rental.play("upgrade.sh", "stop_at_a_failed_installation");
        rental.play("upgrade.sh", "stop_at_a_host_that_does_not_return");
        rental.play("upgrade.sh", "stop_at_a_task_that_does_not_return");
        rental.play("upgrade.sh", "stop_at_a_broken_connection");
        rental.play("upgrade.sh", "continue_with_the_leader_last");
    });
}

#[muster_lab::test(full, minutes = 10)]
fn an_upgrade_continues_after_it_has_left_the_only_manager_without_a_daemon() {
    require!(present());
    let release = require!(ReleasedBinary::of(released::V0_3));
    let rental = Rental::boot_for_upgrade(1, &release);
    rental.play("upgrade.sh", "revive_the_only_manager");
}
