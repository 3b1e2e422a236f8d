//! Deployments from CI: the GitHub Action, the manual's pipeline for GitLab, and lints of the workflows.

use std::{fs, process::Command};

use muster_lab::{
    docker::{self, DockerEngine},
    require,
    require::command,
};
use muster_tests::{
    binary,
    busybox::{self, ImageFiles},
    engine,
    laptop::{Laptop, PYTHON},
};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const DOCKERFILE: &str =
    "FROM scratch\nCOPY version /\nADD root.tar /\nENV PATH=/bin\nCMD [\"serve\"]\n";
const COMPOSE: &str = r#"
services:
  web:
    build: app
    environment: {PASSWORD: "${PASSWORD}"}
    secrets: [key]
    volumes: ["./site.conf:/site.conf:ro"]
    deploy: {update_config: {monitor: 1s}}
secrets: {key: {file: key}}
"#;

/// Makes a release whose client starts the binary under test. An archive of that binary would take long to compress.
const RELEASE: &str = r#"
printf '#!/bin/sh\nexec %s "$@"\n' $HOME/muster >client
chmod +x client
for platform in linux-amd64 linux-arm64; do $ROOT/deploy/package-client.sh ./client $platform release; done
(cd release; sha256sum muster* >SHA256SUMS)
mkdir -p .docker/cli-plugins
ln -s $(command -v docker-buildx) .docker/cli-plugins
"#;

/// Begins a job in a new checkout. Of earlier jobs it has only the directory of the build cache.
const JOB: &str = r#"
exec 2>&1
export MUSTER_BUILDER=docker PASSWORD=password-1 RUNNER_TEMP="$HOME/runner, temp"
export GITHUB_STEP_SUMMARY=$HOME/summary GITHUB_OUTPUT=$HOME/outputs
docker system prune --all --force >/dev/null
docker builder prune --all --force >/dev/null
rm -rf checkout; cp -r repository checkout; mkdir -p "$RUNNER_TEMP"; : >summary; : >outputs
cd checkout
runner() { $PYTHON -B $ROOT/tests/tests/e2e/ci_runner.py "$@"; }
action() {
    GITHUB_EVENT_NAME=$1 runner action host=https://$HOST0:7443 token=$(<../ci) project=shop release-url=file://$HOME/release "${@:2}"
}
gitlab() {
    MUSTER_TOKEN=$(<../ci) runner gitlab $1 MUSTER_HOST=https://$HOST0:7443 RELEASE=file://$HOME/release \
        CLIENT=$(cd ../release; echo *amd64*) DOCKER_TLS_CERTDIR= MUSTER_BUILD_CACHE="$RUNNER_TEMP/muster-build-cache/shop"
}
"#;

/// A cluster of one node, and a runner with its own Docker Engine.
struct CiRunner {
    builder: DockerEngine,
    laptop: Laptop,
    token: String,
}

impl CiRunner {
    fn start() -> Self {
        let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
        let builder = DockerEngine::start(&laptop.hosts, 1);
        let token = laptop.add_token("ci", "--role deployer --stack shop");
        laptop.ok(&format!("ROOT={ROOT}; {RELEASE}"));
        laptop.ok(
            "mkdir -p repository/app; echo 1 >repository/app/version; echo a >repository/site.conf",
        );
        let image = ImageFiles::default().into_image("box:1", &serde_json::json!({}));
        fs::write(laptop.home().join("repository/app/root.tar"), &image.layer).expect("a file");
        laptop.write("repository/app/Dockerfile", DOCKERFILE);
        laptop.write("repository/compose.yml", COMPOSE);
        Self {
            builder,
            laptop,
            token,
        }
    }

    /// Runs a job, and returns its log. Neither the log nor the summary may show a secret.
    fn job(&self, script: &str) -> Result<String, String> {
        let socket = self.builder.socket();
        let outcome = self.laptop.run(&format!(
            "export DOCKER_HOST=unix://{}; ROOT={ROOT}; PYTHON={PYTHON}; {JOB}{script}",
            socket.display()
        ));
        let (Ok(log) | Err(log)) = &outcome;
        let published = format!("{log}\n{}", self.summary());
        for secret in [self.token.as_str(), "hunter2", "password-1", "password-2"] {
            assert!(!published.contains(secret), "{script}: {published}");
        }
        outcome
    }

    fn ok(&self, script: &str) -> String {
        self.job(script)
            .unwrap_or_else(|log| panic!("{script}: {log}"))
    }

    fn fails(&self, script: &str, reason: &str) -> String {
        let log = self.job(script).expect_err(script);
        assert!(log.contains(reason), "{script}: {log}");
        log
    }

    fn summary(&self) -> String {
        self.laptop.ok("cat summary")
    }

    fn tasks(&self) -> String {
        self.laptop.ok("admin service ps -q shop_web")
    }
}

#[muster_lab::test(full(embedded), minutes = 10)]
fn a_push_deploys_a_pull_request_plans_and_an_unchanged_commit_replaces_no_task() {
    require!(busybox::present().and_then(|()| docker::present()));
    require!(command(&["docker-buildx", "version"]));
    require!(command(&[PYTHON, "-c", "import yaml"]));
    let runner = CiRunner::start();
    let laptop = &runner.laptop;

    // The first deployment needs the file of the secret.
    runner.fails("action push", "`muster up` has failed");
    assert!(runner.summary().contains("has failed"));
    runner.ok("echo hunter2 >key; action push");
    assert_eq!(laptop.ok("cat outputs"), "save-cache=true");
    let tasks = runner.tasks();

    let log = runner.ok("action push");
    assert!(log.contains("image shop_web is unchanged"), "{log}");
    assert!(log.contains("keeps its deployed content"), "{log}");
    let log = runner.ok("gitlab deploy");
    assert!(log.contains("image shop_web is unchanged"), "{log}");
    // Without the cache, the same commit would replace the task.
    runner.ok("action pull_request build-cache=false");
    assert!(runner.summary().contains("replace shop_web."));
    runner.fails("unset PASSWORD; action push", "empty-variable");

    laptop.ok("echo 2 >repository/app/version");
    runner.ok("PASSWORD=password-2 action pull_request");
    let summary = runner.summary();
    assert!(summary.starts_with("### Plan for `shop`"), "{summary}");
    assert!(summary.contains("replace shop_web."), "{summary}");
    assert!(summary.contains("PASSWORD"), "{summary}");
    assert_eq!(laptop.ok("cat outputs"), "");
    assert!(runner.ok("gitlab plan").contains("replace shop_web."));
    assert_eq!(runner.tasks(), tasks);

    runner.ok("action push");
    assert_eq!(
        laptop.ok("admin exec shop_web cat /version /run/secrets/key"),
        "2\nhunter2"
    );

    rejects_bad_inputs(&runner);
    keeps_output_as_text(&runner);
}

fn rejects_bad_inputs(runner: &CiRunner) {
    runner.fails("action push token=", "the input token is empty");
    runner.fails("action push host=$(<../ci)", "the input host");
    runner.fails("action issue_comment", "set the input dry-run");
    runner.fails("action push version=9.9.9", "the release has no");
    runner.fails("action push sha256=00", "wrong checksum");
    runner.fails(
        "action push 'args=$(touch $HOME/executed); *'",
        "$(touch $HOME/executed); *",
    );
    assert!(!runner.laptop.home().join("executed").exists());

    // The archive is valid, but differs from the one in SHA256SUMS.
    runner.laptop.ok(&format!(
        r#"printf '#!/bin/sh\n[ $1 = --version ] && exec %s $1\ncat %s\n' $HOME/muster $HOME/plan >client
        for platform in linux-amd64 linux-arm64; do {ROOT}/deploy/package-client.sh ./client $platform release; done"#
    ));
    runner.fails("action push", "wrong checksum");
    runner.fails("gitlab deploy", "did NOT match");
}

/// The client of the release now prints the file `plan`.
fn keeps_output_as_text(runner: &CiRunner) {
    runner
        .laptop
        .ok("cd release; sha256sum muster* >SHA256SUMS");
    runner
        .laptop
        .write("plan", "```\n::error::planted\r<img src=x>");
    let log = runner.ok("action pull_request");
    let (_, stopped) = log.split_once("::stop-commands::").expect(&log);
    let (resume, output) = stopped.split_once('\n').expect(&log);
    assert!(
        output.ends_with(&format!("<img src=x>\n::{resume}::")),
        "{log}"
    );
    let summary = runner.summary();
    assert!(
        summary.contains("\n\n    ```\n    ::error::planted\n    <img src=x>\n\n"),
        "{summary}"
    );
}

#[muster_lab::test(full)]
fn the_workflows_and_the_action_pass_their_lints() {
    require!(
        command(&["actionlint", "-version"]).and_then(|()| command(&["shellcheck", "--version"]))
    );
    require!(command(&[PYTHON, "-c", "import yaml"]));
    let project = tempfile::tempdir().expect("a directory");
    // actionlint finds a local action only in a project, which it recognizes by `.git`.
    let script = format!(
        "mkdir .git deploy; cp -r {ROOT}/.github .; cp {ROOT}/deploy/action.yml deploy
        {PYTHON} -B {ROOT}/tests/tests/e2e/ci_runner.py workflows .github/workflows
        actionlint
        shellcheck {ROOT}/deploy/action.sh {ROOT}/deploy/package-client.sh"
    );
    let output = Command::new("bash")
        .args(["-ec", &format!("exec 2>&1; {script}")])
        .current_dir(project.path())
        .output()
        .expect("bash runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stdout)
    );
}
