//! What the kernel says about a container's processes. It is the same for each engine.

use std::{fs, path::PathBuf};

use super::{docker, embedded, is_embedded};

const PROC: &str = "/proc";
const CGROUPS: &str = "/sys/fs/cgroup";

/// The first process of a container that runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContainerProcess(u32);

impl ContainerProcess {
    /// Returns `None` if the container does not run.
    #[must_use]
    pub fn of(container: &str) -> Option<Self> {
        let process = if is_embedded() {
            embedded::process(container)
        } else {
            docker::process(container)
        };
        process.map(Self)
    }

    /// Returns a file that describes the process, such as `status`.
    #[must_use]
    pub fn read(self, file: &str) -> String {
        let text = fs::read(PathBuf::from(format!("{PROC}/{}/{file}", self.0)));
        String::from_utf8_lossy(&text.expect("the process runs")).into_owned()
    }

    /// Returns the path at which this host reaches a file of the container. `path` must not have absolute links.
    #[must_use]
    pub fn file(self, path: &str) -> PathBuf {
        format!("{PROC}/{}/root{path}", self.0).into()
    }

    /// Returns what the standard input leads to.
    #[must_use]
    pub fn input(self) -> PathBuf {
        fs::read_link(format!("{PROC}/{}/fd/0", self.0)).expect("the process has an input")
    }

    /// Returns the words behind a name at the beginning of a line.
    #[must_use]
    pub fn field(self, file: &str, name: &str) -> Vec<String> {
        let text = self.read(file);
        let line = text.lines().find_map(|line| line.strip_prefix(name));
        let line = line.unwrap_or_else(|| panic!("no {name} in {text}"));
        line.split_whitespace().map(str::to_owned).collect()
    }

    /// Returns the content of a file with a limit, which has another name in each version of cgroups.
    #[must_use]
    pub fn limit(self, controller: &str, (v1, v2): (&str, &str)) -> String {
        let groups = self.read("cgroup");
        let on_v1 = groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_wanted = controllers.split(',').any(|one| one == controller);
            is_wanted.then(|| format!("{CGROUPS}/{controller}{path}/{v1}"))
        });
        let on_v2 = || {
            let path = groups.lines().find_map(|line| line.strip_prefix("0::"));
            format!("{CGROUPS}{}/{v2}", path.unwrap_or_default())
        };
        let file = on_v1.unwrap_or_else(on_v2);
        let text = fs::read_to_string(&file).unwrap_or_else(|error| panic!("{file}: {error}"));
        text.trim().to_owned()
    }

    /// Returns the command lines of all processes in the container.
    #[must_use]
    pub fn commands(self) -> Vec<String> {
        let namespace = |process: &str| fs::read_link(format!("{PROC}/{process}/ns/pid")).ok();
        let own = namespace(&self.0.to_string());
        let processes = fs::read_dir(PROC).expect("the kernel lists processes");
        let names = processes.flatten().map(|entry| entry.file_name());
        let names = names.filter_map(|name| name.into_string().ok());
        let inside = names.filter(|name| own.is_some() && namespace(name) == own);
        let commands = inside.filter_map(|name| fs::read(format!("{PROC}/{name}/cmdline")).ok());
        let text = |line: Vec<u8>| String::from_utf8_lossy(&line).replace('\0', " ");
        commands.map(text).collect()
    }
}
