//! Runs the commands of `README.md`, and of three sections of other pages, on test hosts that have no route out.
//!
//! Each section with commands has a test. The hosts have their own addresses and paths, and stand-ins
//! for the images that a reader pulls or builds.

use std::{
    fs,
    path::{Path, PathBuf},
};

use muster_lab::{hosts::Hosts, require};
use muster_tests::{
    binary,
    busybox::{self, ImageFiles},
    daemon::{Daemon, Engine, PORT},
};
use serde_json::json;

const README: &str = include_str!("../../../README.md");
const SETUP: &str = include_str!("../../../docs/setup.md");
const SHOP: &str = include_str!("../../../deploy/examples/shop/README.md");
const TESTING: &str = include_str!("../../../docs/development/testing.md");

const BY_HAND: &str = "By hand";
const SERVICE: &str = "Run a service";
const PROJECT: &str = "Run a Compose project";
const QUICK_START: &str = "Run it";
const MORE_COMMANDS: &str = "A daemon from the source tree";

/// Beginnings of the commands that are run. Others might change the machine.
const RUN: &[&str] = &[
    "muster ",
    "cat >shop/compose.yml ",
    "cd shop && echo ",
    "VERSION=2.0.0 muster ",
    "curl ",
    "cp -r /usr/share/doc/muster/",
    "mkdir secrets",
    "openssl ",
    "for name in postgres ",
    "for version in 1.0.0 ",
];

/// Commands that are not run, and what covers them instead.
const NOT_RUN: &[(&str, &str)] = &[
    ("sudo apt install build-essential", "tests/install"),
    ("deploy/package.sh ", "tests/hosts/run.sh"),
    (
        "muster cluster setup ",
        "its own tests; here the cluster is formed by hand",
    ),
    ("apt install mmdebstrap ", "the images of the shop's test"),
    ("./images.sh ", "the images of the shop's test"),
    ("cargo run -- demo", "the demo's test"),
    ("cargo test --workspace", "CI"),
    ("cargo build", "CI"),
    ("export PATH=", "`muster` is the binary under test"),
    ("export MUSTER_HOST=", "each test host has its own socket"),
    ("muster daemon ", "each test host runs a daemon"),
];

/// Shell functions in place of the executables that test hosts lack.
const PRELUDE: &str = r#"muster() { "$MUSTER" "$@"; }
"#;

/// Entry point of all stand-ins. The shop's migration exits. Everything else serves HTTP on ports 80, 5432 and 8000.
const STAND_IN: &str = "#!/bin/sh\n[ \"$1\" != python3 ] || exit 0\necho 'no orders' >/tmp/orders\n\
     httpd -p 5432 -h /tmp\nhttpd -p 8000 -h /tmp\nexec serve\n";

struct ReadmeCommand {
    section: &'static str,
    /// From a prompt such as `host2#`. Commands without one run on the first host.
    host: usize,
    script: String,
}

/// Returns the lines of one section of a page, beginning with its heading.
fn section_lines(page: &'static str, title: &str) -> Vec<&'static str> {
    let mut lines = page
        .lines()
        .skip_while(|line| line.strip_prefix("## ") != Some(title));
    let heading = lines.next().expect("the page has the section");
    let mut section = vec![heading];
    section.extend(lines.take_while(|line| !line.starts_with("## ")));
    section
}

fn commands() -> Vec<ReadmeCommand> {
    let mut commands = Vec::<ReadmeCommand>::new();
    let mut section = "";
    let mut lines = README
        .lines()
        .chain(section_lines(SETUP, BY_HAND))
        .chain(section_lines(SHOP, QUICK_START))
        .chain(section_lines(TESTING, MORE_COMMANDS));
    while let Some(line) = lines.next() {
        assert!(!line.contains("```"), "indent the README's code blocks");
        section = line.strip_prefix("## ").unwrap_or(section);
        if !line.starts_with("    ") {
            continue;
        }
        if line == "    services:" {
            let rest = lines.by_ref().map_while(|line| line.strip_prefix("    "));
            let script = format!(
                "cat >shop/compose.yml <<'END'\nservices:\n{}\nEND",
                rest.into_iter().collect::<Vec<_>>().join("\n")
            );
            commands.push(ReadmeCommand {
                section,
                host: 0,
                script,
            });
            continue;
        }
        let line = line.split(" # ").next().unwrap_or_default().trim();
        let unfinished = commands.last_mut().filter(|last| {
            last.script.ends_with('\\')
                || last.script.starts_with("for ") && !last.script.ends_with("\ndone")
        });
        if let Some(last) = unfinished {
            last.script = format!("{}\n{line}", last.script);
            continue;
        }
        let prompt = line.strip_prefix("host").and_then(|it| it.split_once("# "));
        let (number, script) = prompt.unwrap_or(("1", line));
        commands.push(ReadmeCommand {
            section,
            host: number.parse::<usize>().expect("the number of a host") - 1,
            script: script.to_owned(),
        });
    }
    commands
}

impl ReadmeCommand {
    fn is_excused(&self) -> bool {
        let mut excused = NOT_RUN.iter();
        excused.any(|(start, _)| self.script.starts_with(start))
    }

    fn is_run(&self) -> bool {
        [BY_HAND, SERVICE, PROJECT, QUICK_START, MORE_COMMANDS].contains(&self.section)
            && RUN.iter().any(|start| self.script.starts_with(start))
            && !self.is_excused()
    }
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn present() -> Result<(), String> {
    busybox::present()?;
    let tools = [
        ["bash", "--version"],
        ["curl", "--version"],
        ["openssl", "version"],
    ];
    tools.iter().try_for_each(|words| require::command(words))
}

/// A reader's shell on hosts whose daemons run and are in no cluster.
struct Shell {
    // Fields are dropped in this order.
    daemons: Vec<Daemon>,
    hosts: Hosts,
    working_directory: PathBuf,
    /// Text of the README, and what takes its place here.
    substitutions: Vec<(String, String)>,
}

impl Shell {
    /// The daemons listen on all addresses, or else on the loopback address.
    fn start(count: usize, is_loopback: bool) -> Self {
        let hosts = Hosts::make(count);
        hosts.remove_routes_out();
        let mut shell = Self {
            daemons: Vec::new(),
            working_directory: hosts.dir().to_owned(),
            hosts,
            substitutions: Vec::new(),
        };
        for host in 0..count {
            let address = shell.hosts.address(host);
            let mut place = shell.hosts.place(host);
            if is_loopback {
                place.listen = ([127, 0, 0, 1], PORT).into();
                place.address = place.listen;
            }
            // The daemon would take this address from the default route.
            let advertise = format!("--advertise-addr={}", place.address);
            let mut daemon = Daemon::prepare(binary(), Engine::Embedded, place);
            daemon.add_flag(&advertise);
            daemon.separate_images();
            daemon.restart();

            shell.substitute(&format!("10.0.0.{}", host + 1), &address.to_string());
            shell.daemons.push(daemon);
        }
        shell
    }

    /// Starts three hosts, and forms their cluster with the manual's commands.
    fn start_cluster() -> Self {
        let mut shell = Self::start(3, false);
        // Doctor exits with 1 if this machine lacks something that a production host needs.
        shell.substitute("muster doctor", "muster doctor || [ $? = 1 ]");
        shell.run_section(BY_HAND);
        shell
    }

    fn substitute(&mut self, written: &str, here: &str) {
        let substitution = (written.to_owned(), here.to_owned());
        self.substitutions.push(substitution);
    }

    /// Writes the archive of a stand-in for an image, and returns its path.
    fn write_stand_in(&self, name: &str) -> PathBuf {
        let mut files = ImageFiles::default().file("bin/stand-in", 0o755, STAND_IN.as_bytes());
        for health_check in ["curl", "pg_isready", "redis-cli"] {
            files = files.file(&format!("bin/{health_check}"), 0o755, b"#!/bin/sh\n");
        }
        let image = files.into_image(name, &json!({"Entrypoint": ["stand-in"]}));
        // As `images.sh` names it.
        let short = name.trim_start_matches("shop/");
        let short = if short.starts_with("api:") {
            short
        } else {
            short.trim_end_matches(":1.0.0")
        };
        let file = format!("{}.tar", short.replace(':', "-"));
        let path = self.hosts.dir().join(file);
        fs::write(&path, image.archive(name).expect("an archive")).expect("a file");
        path
    }

    /// Runs a script that must succeed, and returns its standard output.
    fn run(&mut self, host: usize, written: &str) -> String {
        let mut script = written.to_owned();
        for (written, here) in &self.substitutions {
            script = script.replace(written, here);
        }
        let pwd = self.hosts.dir().join("pwd");
        // `-e` alone ignores a failure before `&&`.
        let whole = format!("{PRELUDE}\n{script}\n[ $? = 0 ]\npwd >'{}'", pwd.display());
        let mut bash = self.hosts.command(host, "bash");
        bash.args(["-ec", &whole])
            .current_dir(&self.working_directory)
            .env("MUSTER", binary())
            .env("MUSTER_HOST", self.daemons[host].host())
            .env("no_proxy", "*");
        let output = bash.output().expect("bash runs");
        self.daemons[host].note_cluster();
        let [stdout, stderr] = [&output.stdout, &output.stderr]
            .map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        assert!(output.status.success(), "{script}\n{stdout}\n{stderr}");

        let directory = fs::read_to_string(pwd).expect("the working directory");
        self.working_directory = directory.trim_end().into();
        let mut words = stdout.split_whitespace();
        if written.starts_with("muster join-token ")
            && let Some(token) = words.find(|word| word.starts_with("MST-1-"))
        {
            self.substitute("MST-1-…", token);
        }
        stdout
    }

    /// Runs the commands of a section, and returns the responses that `curl` printed.
    fn run_section(&mut self, section: &str) -> Vec<String> {
        let mut responses = Vec::new();
        for command in commands() {
            if command.section == section && command.is_run() {
                let output = self.run(command.host, &command.script);
                if command.script.starts_with("curl ") {
                    responses.push(output);
                }
            }
        }
        responses
    }
}

#[test]
fn every_command_is_run_or_accounted_for() {
    let commands = commands();
    for command in &commands {
        assert!(
            command.is_run() || command.is_excused(),
            "`{}` in {:?} is neither run nor listed in NOT_RUN",
            command.script,
            command.section
        );
    }
    let excused = NOT_RUN.iter().map(|(start, _)| start);
    for start in RUN.iter().chain(excused) {
        assert!(
            commands.iter().any(|one| one.script.starts_with(start)),
            "no command of the README begins with `{start}`"
        );
    }
}

#[muster_lab::test(full(embedded))]
fn the_readme_leads_from_three_hosts_to_a_project_with_https_and_backups() {
    require!(present());
    let mut shell = Shell::start_cluster();
    for image in ["nginx:1.28", "nginx:1.29", "postgres:17"] {
        let archive = shell.write_stand_in(image);
        for daemon in &shell.daemons {
            daemon.ok(&["image", "load", &archive.to_string_lossy()]);
        }
    }
    let store = shell.hosts.dir().join("backups");
    shell.run(0, "mkdir backups shop");
    shell.substitute("/mnt/backups", &store.to_string_lossy());
    // A reader does not type as fast as a certificate is issued.
    shell.substitute("curl ", "curl --fail --retry 5 --retry-all-errors ");
    assert_eq!(shell.run_section(PROJECT).len(), 1);
    assert_eq!(shell.run_section(SERVICE).len(), 1);
    assert!(shell.run(0, "muster service ls").contains("5/5"));
    let said = shell.run(0, "muster status");
    assert!(said.starts_with("all is well"), "{said}");
    shell.run(0, "muster volume backup shop_db");
}

#[muster_lab::test(gate(embedded))]
fn the_quick_start_deploys_and_updates_the_shop() {
    require!(present());
    let mut shell = Shell::start_cluster();
    for image in ["nginx", "api", "worker", "postgres", "redis"] {
        shell.write_stand_in(&format!("shop/{image}:1.0.0"));
    }
    shell.write_stand_in("shop/api:2.0.0");
    shell.write_stand_in("shop/api:3.0.0");
    let archives = shell.hosts.dir().display().to_string();
    shell.substitute("/var/tmp/shop", &archives);
    let documents = repository().join("deploy");
    shell.substitute("/usr/share/doc/muster", &documents.to_string_lossy());
    // The working tree may have the secrets of a local deployment.
    shell.substitute("mkdir secrets", "mkdir -p secrets");

    assert_eq!(shell.run_section(QUICK_START), ["no orders\n"]);
    let nodes = shell.run(0, "muster node ls --quiet");
    assert_eq!(nodes.lines().count(), 3, "{nodes}");
    let services = shell.run(0, "muster stack services shop");
    assert!(services.contains("shop/api:2.0.0"), "{services}");
}

#[muster_lab::test(full(embedded))]
fn the_further_commands_work_from_the_source_tree() {
    require!(present());
    let mut shell = Shell::start(1, true);
    shell.working_directory = repository();
    // The test has no terminal.
    shell.substitute("muster exec -it", "muster exec -i");
    let responses = shell.run_section(MORE_COMMANDS);
    let [direct, through_network] = responses.as_slice() else {
        panic!("{responses:?}");
    };
    assert!(direct.contains("1.0.0"), "{direct}");
    assert!(through_network.contains("2.0.0"), "{through_network}");
}
