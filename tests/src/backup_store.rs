//! A real S3 server on a test host, and restic as the judge of what Muster stores there.

use std::{
    fs,
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use muster_lab::{hosts::Hosts, namespace::NetworkNamespace, wait};
use nix::unistd::Pid;

use crate::daemon::Daemon;

const USER: &str = "muster";
const SECRET: &str = "not/a+secret";

pub fn present() -> Result<(), String> {
    muster_lab::require::command(&["minio", "--version"])?;
    muster_lab::require::command(&["restic", "version"])?;
    muster_lab::require::command(&["curl", "--version"])?;
    muster_lab::require::command(&["rsync", "--version"])
}

/// Runs a command that must succeed, and returns its output.
pub fn output(command: &mut Command) -> String {
    let output = command.output().expect("the command runs");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout)
        .trim_end()
        .to_owned()
}

/// Returns the directory with the current data of a volume.
#[must_use]
pub fn data_of(manager: &Daemon, volume: &str) -> PathBuf {
    wait::until("the volume's data to be in its place", || {
        let printed = manager.run(&["volume", "inspect", volume]);
        let shown: serde_json::Value = serde_json::from_str(&printed.stdout).unwrap_or_default();
        let mut copies = shown[0]["Copies"].as_array().into_iter().flatten();
        let current = copies
            .find(|copy| copy["Current"] == true && copy["Generation"] == shown[0]["Generation"]);
        current
            .and_then(|copy| Some(PathBuf::from(copy["Mountpoint"].as_str()?)))
            .ok_or(printed)
    })
}

/// Returns the volume processes of a daemon.
#[must_use]
pub fn volume_processes(daemon: &Daemon) -> Vec<Pid> {
    let parent = format!("\nPPid:\t{}\n", daemon.pid().unwrap_or_default());
    let mut found = crate::daemon::processes_with(&["volume-process"]);
    found.retain(|pid| {
        fs::read_to_string(format!("/proc/{pid}/status"))
            .is_ok_and(|status| status.contains(&parent))
    });
    found
}

#[derive(Debug)]
pub struct S3Server {
    child: Child,
    address: String,
    namespace: String,
    /// Has the files `s3.env` and, after [`S3Server::add_to`], `store.password`.
    pub dir: PathBuf,
}

impl S3Server {
    #[must_use]
    pub fn start(hosts: &Hosts, host: usize) -> Self {
        let dir = hosts.dir().join("s3");
        let address = format!("{}:9000", hosts.address(host));
        fs::create_dir_all(dir.join("data")).expect("a directory");
        fs::write(
            dir.join("s3.env"),
            format!("AWS_ACCESS_KEY_ID={USER}\nAWS_SECRET_ACCESS_KEY={SECRET}\n"),
        )
        .expect("a file");
        let mut minio = hosts.command(host, "minio");
        minio
            .args(["server", "--quiet", "--address", &address])
            .arg(dir.join("data"))
            .env("HOME", &dir);
        minio.envs([
            ("MINIO_ROOT_USER", USER),
            ("MINIO_ROOT_PASSWORD", SECRET),
            ("MINIO_BROWSER", "off"),
            ("MINIO_UPDATE", "off"),
            ("MINIO_CI_CD", "on"),
        ]);
        let child = minio
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("minio runs");
        let server = Self {
            child,
            address,
            namespace: hosts.namespace(host).to_owned(),
            dir,
        };
        wait::until("the bucket", || {
            let created = server.put("bucket").output().expect("curl runs");
            created.status.success().then_some(()).ok_or(created)
        });
        server
    }

    fn put(&self, path: &str) -> Command {
        let mut curl = NetworkNamespace::named(&self.namespace).command("curl");
        curl.args([
            "-sSf",
            "--noproxy",
            "*",
            "-XPUT",
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
        ]);
        curl.args([
            "--user",
            &format!("{USER}:{SECRET}"),
            &format!("http://{}/{path}", self.address),
        ]);
        curl
    }

    /// Creates a bucket whose objects nobody can destroy for a day.
    pub fn create_locked_bucket(&self, name: &str) {
        const RULE: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</\
                            ObjectLockEnabled><Rule><DefaultRetention><Mode>COMPLIANCE</\
                            Mode><Days>1</Days></DefaultRetention></Rule></\
                            ObjectLockConfiguration>";
        output(
            self.put(name)
                .args(["-H", "x-amz-bucket-object-lock-enabled: true"]),
        );
        let mut rule = self.put(&format!("{name}?object-lock="));
        output(rule.args([
            "-H",
            "x-amz-content-sha256: UNSIGNED-PAYLOAD",
            "--data-binary",
            RULE,
        ]));
    }

    #[must_use]
    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().try_into().expect("a process id"))
    }

    #[must_use]
    pub fn url(&self) -> String {
        format!("s3+http://{}/bucket/prod", self.address)
    }

    /// Adds the store `offsite` with the secret `s3`.
    pub fn add_to(&self, manager: &Daemon) {
        manager.ok(&[
            "secret",
            "create",
            "s3",
            &self.dir.join("s3.env").to_string_lossy(),
        ]);
        let password = manager.ok(&[
            "backup-store",
            "add",
            "offsite",
            &self.url(),
            "--credentials",
            "s3",
        ]);
        fs::write(self.dir.join("store.password"), password).expect("a file");
    }

    /// Runs restic on a repository of the store.
    pub fn restic(&self, repository: &str, line: &str) -> String {
        let mut restic = Command::new("nsenter");
        restic
            .arg(format!("--net=/run/netns/{}", self.namespace))
            .arg("restic");
        restic.args([
            "--password-file",
            "store.password",
            "--cache-dir",
            "cache",
            "--repo",
        ]);
        restic
            .arg(format!(
                "s3:http://{}/bucket/prod/{repository}",
                self.address
            ))
            .args(line.split(' '));
        output(
            restic
                .current_dir(&self.dir)
                .env("AWS_ACCESS_KEY_ID", USER)
                .env("AWS_SECRET_ACCESS_KEY", SECRET),
        )
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        drop((self.child.kill(), self.child.wait()));
    }
}
