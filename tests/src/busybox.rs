//! Test hosts with an image of busybox, for tests that need a shell and small network clients.

use std::{
    fs,
    ops::{Deref, DerefMut},
    process::Command,
};

use muster_demo::image::{Image, digest_of};
use muster_lab::wait;
use serde_json::{Value, json};
use tar::{Builder, EntryType, Header};

use crate::{
    daemon::CommandOutput,
    site::{self, HostCluster},
};

const BUSYBOX: &str = "/bin/busybox";
/// The default command. It serves the container's host name on port 80, and exits on SIGTERM.
const SERVE: &str = "#!/bin/sh\ntrap 'exit 0' TERM\nhostname >/tmp/index.html\nhttpd -f -h /tmp \
                     &\nwhile :; do sleep 1000 & wait $!; done\n";

pub fn present() -> Result<(), String> {
    site::present()?;
    muster_lab::require::static_busybox()
}

/// The files of an image: busybox with the users root and app (1000), and what a test adds.
pub struct ImageFiles(Builder<Vec<u8>>);

impl std::fmt::Debug for ImageFiles {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("ImageFiles")
    }
}

impl Default for ImageFiles {
    fn default() -> Self {
        let mut files = Self(Builder::new(Vec::new()))
            .directory("bin", 0)
            .directory("etc", 0)
            .entry(EntryType::Directory, "tmp", 0o1777, 0, b"")
            .file(
                "bin/busybox",
                0o755,
                &fs::read(BUSYBOX).expect("a static busybox"),
            )
            .file("bin/serve", 0o755, SERVE.as_bytes())
            .file(
                "etc/passwd",
                0o644,
                b"root:x:0:0::/root:/bin/sh\napp:x:1000:1000::/home/app:/bin/sh\n",
            );
        let tools = Command::new(BUSYBOX)
            .arg("--list")
            .output()
            .expect("busybox runs");
        for tool in String::from_utf8_lossy(&tools.stdout)
            .lines()
            .filter(|tool| *tool != "busybox")
        {
            files = files.link(&format!("bin/{tool}"), "busybox");
        }
        files
    }
}

impl ImageFiles {
    #[must_use]
    pub fn file(self, path: &str, mode: u32, content: &[u8]) -> Self {
        self.entry(EntryType::Regular, path, mode, 0, content)
    }

    #[must_use]
    pub fn directory(self, path: &str, owner: u64) -> Self {
        self.entry(EntryType::Directory, path, 0o755, owner, b"")
    }

    #[must_use]
    pub fn link(mut self, path: &str, target: &str) -> Self {
        self.0
            .append_link(&mut header(EntryType::Symlink, 0o777, 0, 0), path, target)
            .expect("memory");
        self
    }

    /// Makes an image of these files. `config` has the fields that differ from the plain one.
    #[must_use]
    pub fn into_image(self, name: &str, config: &Value) -> Image {
        let layer = self.0.into_inner().expect("memory");
        let mut settings =
            json!({"Env": ["PATH=/bin"], "Cmd": ["serve"], "Labels": {"name": name}});
        for (field, value) in config.as_object().into_iter().flatten() {
            settings[field] = value.clone();
        }
        let mut config: Value =
            serde_json::from_slice(&Image::new(name).expect("an image").config).expect("JSON");
        config["config"] = settings;
        config["rootfs"]["diff_ids"] = json!([digest_of(&layer)]);
        Image {
            config: config.to_string().into_bytes(),
            layer,
        }
    }

    fn entry(mut self, kind: EntryType, path: &str, mode: u32, owner: u64, content: &[u8]) -> Self {
        self.0
            .append_data(&mut header(kind, mode, owner, content.len()), path, content)
            .expect("memory");
        self
    }
}

fn header(kind: EntryType, mode: u32, owner: u64, size: usize) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_uid(owner);
    header.set_gid(owner);
    header.set_mtime(0);
    header.set_size(size as u64);
    header
}

/// A cluster whose first host is a manager.
#[derive(Debug)]
pub struct BusyboxCluster {
    site: HostCluster,
    /// Name of the plain image.
    pub image: String,
}

impl BusyboxCluster {
    #[must_use]
    pub fn make(binary: &str, hosts: usize) -> Self {
        Self::with_managers(binary, hosts, 1)
    }

    #[must_use]
    pub fn with_managers(binary: &str, hosts: usize, managers: usize) -> Self {
        let mut lab = Self {
            site: HostCluster::make(binary, hosts, managers),
            image: String::new(),
        };
        lab.image = lab.load(ImageFiles::default(), &json!({}));
        lab
    }

    /// Loads an image on all hosts, and returns its name. `config` has the fields that differ from the plain one.
    #[must_use]
    pub fn load(&self, files: ImageFiles, config: &Value) -> String {
        let name = format!("muster-test-{:08x}:1", rand::random::<u32>());
        self.load_as(&files.into_image(&name, config), &name);
        name
    }

    /// Loads an image on all hosts under this name.
    pub fn load_as(&self, image: &Image, name: &str) {
        let file = self.hosts.dir().join("image.tar");
        fs::write(&file, image.archive(name).expect("an archive")).expect("a file");
        for node in self.cluster.nodes() {
            node.ok(&["image", "load", &file.to_string_lossy()]);
        }
    }

    /// Runs `muster` with the words of `line`, which must succeed.
    pub fn muster(&self, line: &str) -> String {
        self.cluster[0].ok(&line.split_whitespace().collect::<Vec<_>>())
    }

    /// Creates a service, and waits until it runs. `rest` has its flags, its image and its command. `IMAGE`
    /// stands for the plain image, and `HOST1` for a constraint to the second host.
    pub fn create(&self, name: &str, rest: &str) {
        self.create_with(name, rest, &[]);
    }

    /// Like [`BusyboxCluster::create`], with further arguments that may have spaces.
    pub fn create_with(&self, name: &str, rest: &str, arguments: &[&str]) {
        let mut rest = rest.replace("IMAGE", &self.image);
        for (host, node) in self.cluster.nodes().iter().enumerate() {
            rest = rest.replace(
                &format!("HOST{host}"),
                &format!("--constraint node.id=={}", node.node_id()),
            );
        }
        let words: Vec<_> = rest.split_whitespace().collect();
        self.create_service(name, &[&words, arguments].concat());
    }

    /// Runs a script in a task of the service.
    #[must_use]
    pub fn try_shell(&self, service: &str, script: &str) -> CommandOutput {
        self.cluster[0].run(&["exec", service, "sh", "-c", script])
    }

    /// Runs a script that must succeed, and returns its output.
    pub fn shell(&self, service: &str, script: &str) -> String {
        self.cluster[0].ok(&["exec", service, "sh", "-c", script])
    }

    /// Repeats a script until it succeeds, and returns its output.
    pub fn until_shell(&self, service: &str, script: &str) -> String {
        wait::until(script, || {
            let printed = self.try_shell(service, script);
            if printed.status.success() {
                Ok(printed.stdout.trim_end().to_owned())
            } else {
                Err(printed)
            }
        })
    }

    /// Repeats a command until its output has `wanted`, and returns the output.
    pub fn until_shown(&self, line: &str, wanted: &str) -> String {
        wait::until(&format!("`{line}` to show {wanted:?}"), || {
            let printed = self.cluster[0].run(&line.split_whitespace().collect::<Vec<_>>());
            let shown = printed.stdout + &printed.stderr;
            if shown.contains(wanted) {
                Ok(shown)
            } else {
                Err(shown)
            }
        })
    }
}

impl Deref for BusyboxCluster {
    type Target = HostCluster;

    fn deref(&self) -> &HostCluster {
        &self.site
    }
}

impl DerefMut for BusyboxCluster {
    fn deref_mut(&mut self) -> &mut HostCluster {
        &mut self.site
    }
}
