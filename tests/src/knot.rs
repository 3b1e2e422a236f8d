//! Knot DNS on a test host, with one zone that takes updates by RFC 2136.

use std::{fs, net::Ipv4Addr, os::unix::process::CommandExt, path::PathBuf};

use muster_lab::{command::shell, hosts::Hosts, require, wait};

use crate::{daemon::Daemon, laptop::Background};

const SECRET: &str = "bm90LWEtc2VjcmV0LW5vdC1hLXNlY3JldC1ub3QtYS1zZWNyZXQ=";

pub fn present() -> Result<(), String> {
    muster_lab::hosts::present()?;
    ["knotd", "kdig"]
        .into_iter()
        .try_for_each(|program| require::command(&[program, "-V"]))
}

#[derive(Debug)]
pub struct Knot {
    pub address: Ipv4Addr,
    zone: &'static str,
    dir: PathBuf,
    _server: Background,
}

impl Knot {
    /// The server of a host keeps its records for its next start. A secondary gets changes only by [`Self::refresh`].
    #[must_use]
    pub fn start(hosts: &Hosts, host: usize, zone: &'static str, primary: Option<&Self>) -> Self {
        let address = hosts.address(host);
        let dir = hosts.dir().join(format!("knot{host}"));
        let (remote, source) = primary.map_or((address, ""), |primary| {
            (primary.address, "master: primary")
        });
        if fs::create_dir(&dir).is_ok() && primary.is_none() {
            let records =
                format!("$TTL 1\n@ SOA ns ops 1 3600 3600 86400 1\n@ NS ns\nns A {address}\n");
            fs::write(dir.join(format!("{zone}.zone")), records).expect("a file");
        }
        let path = dir.display();
        let config = format!(
            "server:\n  listen: {address}@53\n  rundir: {path}\nlog:\n  - target: stderr\n    any: warning\n\
             database:\n  storage: {path}\nkey:\n  - id: ops\n    algorithm: hmac-sha256\n    secret: {SECRET}\n\
             remote:\n  - id: primary\n    address: {remote}\n    key: ops\n\
             acl:\n  - id: ops\n    key: ops\n    action: [update, transfer]\n\
             zone:\n  - domain: {zone}\n    storage: {path}\n    acl: ops\n    {source}\n"
        );
        fs::write(dir.join("knot.conf"), config).expect("a file");
        let server = hosts
            .command(host, "knotd")
            .arg("-c")
            .arg(dir.join("knot.conf"))
            .process_group(0)
            .spawn();
        let knot = Self {
            address,
            zone,
            dir,
            _server: Background(server.expect("knotd runs")),
        };
        knot.wait_for("ns", "A", &[remote]);
        knot
    }

    /// Gives a cluster the secret `tsig` and the zone.
    pub fn add_to(&self, manager: &Daemon) {
        let key = self.dir.join("tsig");
        let server = self.address.to_string();
        fs::write(&key, format!("hmac-sha256:ops:{SECRET}\n")).expect("a file");
        manager.ok(&["secret", "create", "tsig", &key.to_string_lossy()]);
        manager.ok(&[
            "dns-zone",
            "add",
            self.zone,
            "--provider=rfc2136",
            "--credentials=tsig",
            "--server",
            &server,
        ]);
    }

    /// Takes lines of `knsupdate`, with names that are relative to the zone.
    pub fn update(&self, lines: &str) {
        let Self { address, zone, .. } = self;
        let input = format!("server {address}\nzone {zone}.\norigin {zone}.\nttl 1\n{lines}\nsend");
        shell(
            &format!("echo '{input}' | knsupdate -y hmac-sha256:ops:{SECRET}"),
            &[],
        )
        .expect("an update");
    }

    pub fn refresh(&self) {
        shell(
            &format!("knotc -bs {}/knot.sock zone-refresh", self.dir.display()),
            &[],
        )
        .expect("a transfer");
    }

    /// Returns the sorted values. `@` is the zone's own name.
    #[must_use]
    pub fn values(&self, name: &str, kind: &str) -> Vec<String> {
        let name = format!("{name}.{}", self.zone).replace("@.", "");
        let said = shell(
            &format!("kdig +short +tcp @{} {name} {kind} | sort", self.address),
            &[],
        );
        said.expect("a shell")
            .split_whitespace()
            .map(str::to_owned)
            .collect()
    }

    pub fn wait_for(&self, name: &str, kind: &str, expected: &[impl ToString]) {
        let expected: Vec<_> = expected.iter().map(ToString::to_string).collect();
        wait::until(&format!("{name} {kind} {expected:?}"), || {
            let values = self.values(name, kind);
            (values == expected).then_some(()).ok_or(values)
        });
    }
}
