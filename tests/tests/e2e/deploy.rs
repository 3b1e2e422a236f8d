//! Files that are shipped with the binary.

use std::{
    fs,
    os::unix::{fs::PermissionsExt, net::UnixListener},
    path::Path,
    process::Command,
};

use muster_lab::require;

#[muster_lab::test(gate)]
fn install_sh_passes_its_checks() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/test-install.sh");
    // These scripts are the only ones in the workspace. Hosts without a POSIX shell do not run
    // them.
    require!(require::command(&["/bin/sh", "-c", ":"]));
    let output = Command::new("/bin/sh")
        .arg(script)
        .output()
        .expect("the script runs");
    let said = format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(
        output.status.success() && said.contains("all checks passed"),
        "{said}"
    );
}

#[muster_lab::test(gate)]
fn install_sh_prepares_the_kernel_for_networks() {
    require!(require::command(&["/bin/sh", "-c", ":"]));
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy");
    let tree = tempfile::tempdir().expect("a directory");
    let installed = Command::new("/bin/sh")
        .arg(deploy.join("install.sh"))
        .args(["--binary", "/bin/sh", "--destdir"])
        .arg(tree.path())
        .output()
        .expect("the script runs");
    assert!(installed.status.success(), "{installed:?}");
    let read = |path: &str| fs::read_to_string(tree.path().join(path)).expect(path);
    // The sandbox keeps the daemon from loading this module.
    let modules = read("etc/modules-load.d/muster.conf");
    assert!(modules.lines().any(|line| line == "br_netfilter"));
    // The module would otherwise filter the packets of all bridges of the host.
    let switches = read("etc/sysctl.d/10-muster.conf");
    assert!(switches.contains("net.bridge.bridge-nf-call-iptables = 0"));
}

#[muster_lab::test(gate)]
fn install_sh_keeps_the_sandbox_where_docker_engine_is() {
    require!(require::command(&["/bin/sh", "-c", ":"]));
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/install.sh");
    let tree = tempfile::tempdir().expect("a directory");
    let units = tree.path().join("etc/systemd/system");
    let install = || {
        let installed = Command::new("/bin/sh")
            .arg(&script)
            .args(["--binary", "/bin/sh", "--destdir"])
            .arg(tree.path())
            .output()
            .expect("the script runs");
        assert!(installed.status.success(), "{installed:?}");
        assert!(units.join("muster.service").exists());
        units.join("muster.service.d/engine.conf").exists()
    };
    let run = tree.path().join("var/run");
    fs::create_dir_all(&run).expect("a directory");
    let socket = run.join("docker.sock");
    let docker = UnixListener::bind(&socket).expect("a socket");
    assert!(!install(), "Docker Engine runs the containers");
    drop(docker);
    fs::remove_file(socket).expect("the socket goes");
    assert!(!install(), "an upgrade changes nothing");
    fs::remove_file(units.join("muster.service")).expect("the unit goes");
    assert!(install(), "containers would inherit the sandbox");
}

#[muster_lab::test(gate)]
fn a_change_of_the_engine_keeps_the_settings_private() {
    require!(require::command(&["/bin/sh", "-c", ":"]));
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/install.sh");
    let tree = tempfile::tempdir().expect("a directory");
    let settings = tree.path().join("etc/muster/daemon.env");
    fs::create_dir_all(tree.path().join("etc/muster")).expect("a directory");
    fs::write(&settings, "MUSTER_DAEMON_ARGS=\n").expect("a file");
    fs::set_permissions(&settings, fs::Permissions::from_mode(0o600)).expect("a mode");
    let installed = Command::new("/bin/sh")
        .arg(&script)
        .args(["--binary", "/bin/sh", "--engine", "embedded", "--destdir"])
        .arg(tree.path())
        .output()
        .expect("the script runs");
    assert!(installed.status.success(), "{installed:?}");
    let text = fs::read_to_string(&settings).expect("the settings");
    assert!(text.contains("--engine embedded"), "{text}");
    let mode = fs::metadata(&settings)
        .expect("the settings")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[muster_lab::test(gate)]
fn a_purge_keeps_the_key_of_the_backups() {
    require!(require::command(&["/bin/sh", "-c", ":"]));
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/install.sh");
    let tree = tempfile::tempdir().expect("a directory");
    let settings = tree.path().join("etc/muster");
    fs::create_dir_all(&settings).expect("a directory");
    for name in ["backup.key", "daemon.env"] {
        fs::write(settings.join(name), "content").expect("a file");
    }
    let purged = Command::new("/bin/sh")
        .arg(script)
        .args(["--uninstall", "--purge", "--destdir"])
        .arg(tree.path())
        .output();
    let purged = purged.expect("the script runs");
    assert!(purged.status.success(), "{purged:?}");
    assert!(settings.join("backup.key").exists() && !settings.join("daemon.env").exists());
}
