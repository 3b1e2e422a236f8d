//! Docker's library for Python, with a script as administrators write them.

use muster_lab::require;

use super::{Managers, client, present, said};

/// Debian's Python, for which the package installs the library.
const PYTHON: &str = "/usr/bin/python3";

#[muster_lab::test(full)]
fn a_script_with_docker_py_works() {
    let commands: &[&[&str]] = &[&[PYTHON, "-c", "import docker"]];
    require!(present(commands));
    let managers = Managers::start();
    let home = tempfile::tempdir().expect("a temporary directory");
    let output = client(PYTHON, &managers.cluster[1], home.path())
        .args(["-c", include_str!("docker_py.py")])
        .output()
        .expect("python runs");
    let printed = said(&output);
    assert!(
        output.status.success(),
        "{printed}\n{}",
        managers.cluster[1].log()
    );
}
