//! Which writers count for which purpose, and real processes with open files.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::fs::symlink,
    process::{Command, Stdio},
};

use tempfile::TempDir;

use super::*;
use crate::volumes::open_files;

const PURPOSES: [(Purpose, char); 4] = [
    (Purpose::Task, 't'),
    (Purpose::Backup, 'b'),
    (Purpose::Replacement, 'r'),
    (Purpose::Pruning, 'p'),
];

/// Has the directories `data/part` and `database`, and the link `link` to `data`.
fn scratch() -> (TempDir, PathBuf) {
    let scratch = tempfile::tempdir().expect("a directory");
    let root = scratch.path().canonicalize().expect("a path");
    for directory in ["data/part", "database"] {
        fs::create_dir_all(root.join(directory)).expect("a directory");
    }
    symlink("data", root.join("link")).expect("a link");
    (scratch, root)
}

fn mount(volume: Option<&str>, source: PathBuf) -> ForeignMount {
    ForeignMount {
        container_id: ContainerId("c0ffee".to_owned()),
        container: "shop-db-1".to_owned(),
        volume: volume.map(str::to_owned),
        source,
        has_plugin: false,
    }
}

/// The name also stands for its cgroup.
fn process(name: &str, file: &Path, mode: OpenMode) -> Process {
    Process {
        id: 7,
        name: name.to_owned(),
        cgroups: format!("0::/{name}"),
        is_in_container: name == "podman",
        files: [(Mounts::read().locate(file), mode)].into(),
    }
}

fn on_host(path: &Path) -> Place {
    Place::OnHost(HostStorage::Bind(path.display().to_string()))
}

/// Returns the letters of the purposes for which a writer counts.
fn blocked(writers: &Writers, place: &Place) -> String {
    let found = PURPOSES
        .iter()
        .filter(|(purpose, _)| writers.find("db", Some(place), *purpose).is_some());
    found.map(|(_, letter)| letter).collect()
}

#[test]
fn a_container_is_found_by_name_path_link_and_part() {
    let (_scratch, root) = scratch();
    for (volume, source, wanted) in [
        (Some("db"), "elsewhere", "tbrp"),
        (Some("other"), "elsewhere", ""),
        (None, "data", "tbrp"),
        (None, "link", "tbrp"),
        (None, "link/part", "tbrp"),
        (None, "database", ""),
        (None, "", ""),
    ] {
        let writers = Writers::new(&[mount(volume, root.join(source))], &[], Vec::new());
        for place in [
            Place::OfEngine(root.join("data")),
            on_host(&root.join("link")),
        ] {
            assert_eq!(blocked(&writers, &place), wanted, "{volume:?} {source}");
        }
    }
}

#[test]
fn an_open_file_counts_by_its_mode_its_process_and_its_place() {
    use OpenMode::{Mount, ReadWrite, WorkingDirectory, WriteOnly};
    let (_scratch, root) = scratch();
    let tasks = [(ContainerId("beef".to_owned()), "files".to_owned())];
    for (name, file, mode, of_engine, of_path) in [
        ("postgres", "data/part/rows", ReadWrite, "tbr", "tbr"),
        ("postgres", "database/rows", ReadWrite, "", ""),
        ("nginx", "data/log", WriteOnly, "tbr", "r"),
        ("bash", "data", WorkingDirectory, "", ""),
        ("redis-server", "data", WorkingDirectory, "", ""),
        ("dockerd", "data", Mount, "", ""),
        ("podman", "data/part", Mount, "tbr", "tbr"),
        ("beef", "data", Mount, "tbr", "tbr"),
        ("c0ffee", "data/log", WriteOnly, "tbr", "tbr"),
        ("c0ffee", "data", WorkingDirectory, "tbr", "tbr"),
        ("c0ffee", "", WorkingDirectory, "", ""),
    ] {
        let processes = vec![process(name, &root.join(file), mode)];
        let writers = Writers::new(&[mount(None, root.clone())], &tasks, processes);
        let data = root.join("data");
        let found =
            [Place::OfEngine(data.clone()), on_host(&data)].map(|it| blocked(&writers, &it));
        assert_eq!(found, [of_engine, of_path], "{name} {file}");
    }
}

#[test]
fn a_task_that_reaches_the_files_of_others_waits_only_for_the_same_mount() {
    let volumes = Path::new("/var/lib/docker/volumes");
    let log = Path::new("/var/log");
    let journal = process("", &log.join("journal/system"), OpenMode::ReadWrite);
    let other = mount(Some("other"), volumes.join("other/_data"));
    let containers = Path::new("/var/lib/docker/containers");
    let hosts = process("podman", &containers.join("beef/hosts"), OpenMode::Mount);
    let writers = Writers::new(&[other], &[], vec![journal, hosts]);
    assert_eq!(blocked(&writers, &on_host(containers)), "br");
    assert_eq!(blocked(&writers, &on_host(log)), "br");
    assert_eq!(blocked(&writers, &on_host(&log.join("journal"))), "br");
    assert_eq!(blocked(&writers, &on_host(volumes)), "brp");
    assert_eq!(blocked(&writers, &on_host(&volumes.join("other"))), "tbrp");
    let writers = Writers::new(&[mount(None, log.to_owned())], &[], Vec::new());
    assert_eq!(blocked(&writers, &on_host(log)), "tbrp");
}

#[test]
fn a_real_process_is_found_while_it_has_a_file_open_for_writing() {
    let (_scratch, root) = scratch();
    fs::write(root.join("data/rows"), "").expect("a file");
    let place = on_host(&root.join("data"));
    for (script, wanted) in [
        ("exec 3<>link/rows", "tbr"),
        ("exec 3>>data/part/log", "r"),
        ("exec 3<>\"data/$(printf '\\377 x')\"", "tbr"),
        ("exec 3<data/rows", ""),
        ("exec 3<>'data/a (deleted)'", "tbr"),
        ("exec 3<>database/rows; cd data", ""),
    ] {
        let mut child = Command::new("sh")
            .args(["-c", &format!("{script}; echo; read line")])
            .current_dir(&root)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("a shell");
        let mut output = BufReader::new(child.stdout.take().expect("a pipe"));
        output.read_line(&mut String::new()).expect("it is ready");
        let writers = Writers::new(&[], &[], open_files::scan(|_| false));
        let ignored = Writers::new(&[], &[], open_files::scan(|_| true));
        let shell = Writer::Foreign(ForeignWriter::new("sh", Some(child.id())));
        child.wait().expect("it exits with its input");

        assert_eq!(blocked(&writers, &place), wanted, "{script}");
        assert_eq!(blocked(&ignored, &place), "");
        let found = writers.find("db", Some(&place), Purpose::Replacement);
        assert_eq!(found, (!wanted.is_empty()).then_some(&shell));
    }
}
