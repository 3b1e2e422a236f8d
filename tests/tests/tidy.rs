//! Checks of the house style that only need the sources. Rules that do not hold everywhere yet have
//! a ratchet. After TigerBeetle's `tidy.zig`.
//!
//! The sources are formatted, so a function ends at the first closing brace in the column of its
//! first line.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// Longer files hold more than one concept, unless they are named in [`LONG_FILES`].
const FILE_LINES_MAX: usize = 400;
/// Longer functions do not fit on a screen, unless they are named in [`LONG_FUNCTIONS`].
const FUNCTION_LINES_MAX: usize = 70;

/// File, its maximum number of lines, and the reason. The numbers may only decrease.
const LONG_FILES: &[(&str, usize, &str)] = &[
    (
        "agent/src/executor/docker.rs",
        494,
        "one trait, with every call to the engine",
    ),
    (
        "agent/src/ingress/rotation.rs",
        417,
        "one table of backends",
    ),
    (
        "agent/src/task/steps.rs",
        461,
        "one function for each step of a task",
    ),
    (
        "cli/daemon/src/host.rs",
        451,
        "one type, which owns the membership",
    ),
    (
        "cli/daemon/src/member.rs",
        460,
        "one type, which owns the parts of a member",
    ),
    (
        "manager/core/src/apply/node.rs",
        479,
        "one function for each command about nodes",
    ),
    ("manager/core/src/plan/rebalance.rs", 416, "one decision"),
    (
        "manager/core/src/plan/slot.rs",
        445,
        "the ways in which a slot is filled",
    ),
    (
        "manager/core/src/state/snapshot.rs",
        429,
        "the rows of one format",
    ),
    ("manager/src/leader.rs", 440, "one loop"),
    ("manager/src/raft/network.rs", 439, "one trait of openraft"),
    (
        "manager/src/storage/journal.rs",
        502,
        "one file format, with its recovery",
    ),
    ("manager/src/storage/log.rs", 445, "one trait of openraft"),
    ("proto/types/src/validate/sentences.rs", 479, "a table"),
    ("tests/src/bin/bench/nodes.rs", 419, "one benchmark"),
];

/// `file:function`, its maximum number of lines, and the reason. The numbers may only decrease.
const LONG_FUNCTIONS: &[(&str, usize, &str)] = &[
    (
        "agent/src/agent.rs:open_with_clock",
        99,
        "puts the parts of the agent together",
    ),
    ("agent/src/guard.rs:run", 71, "one loop"),
    (
        "cli/daemon/src/member.rs:start",
        79,
        "puts the parts of a member together",
    ),
    (
        "cli/program/src/demo/leader.rs:lose",
        99,
        "one scene of the demo",
    ),
    ("cli/src/local/info.rs:people", 106, "a list of lines"),
    ("cli/src/service/pretty.rs:text", 81, "a list of lines"),
    (
        "manager/core/src/apply/execute.rs:apply_one",
        79,
        "one match over every action",
    ),
    (
        "manager/core/src/plan/keep.rs:keep_containers",
        72,
        "one pass over the tasks of a service",
    ),
    (
        "manager/src/api/control/nodes.rs:change_node",
        71,
        "one call with its checks",
    ),
    (
        "manager/src/api/status.rs:rejected",
        74,
        "one match over every rejection",
    ),
    (
        "manager/src/manager/open.rs:start",
        132,
        "puts the parts of the manager together",
    ),
    (
        "proto/types/src/validate/resources.rs:check",
        82,
        "a list of limits",
    ),
];

/// Beginnings of sentences that hide their subject. Comments say what something is or does.
const ODD_BEGINNINGS: &[&str] = &[
    "What", "Who", "Whoever", "Whom", "Whose", "Whether", "Whatever", "Which", "How", "Why", "Of",
];
/// Maximum percentage of comment sentences with such a beginning. The number may only decrease.
const ODD_SENTENCES_PERCENT_MAX: usize = 1;

/// Text that is banned from all sources, and the alternative.
const BANNED: &[(&str, &str)] = &[
    ("todo!(", "finish it, or leave it out"),
    ("unimplemented!(", "finish it, or leave it out"),
    ("#[ignore", "a test that is not run proves nothing"),
    ("dbg!(", "use tracing"),
    ("mod util", "name what it holds"),
    ("mod common", "name what it holds"),
];

/// Words of other systems, or words without a meaning of their own. Muster's words are in
/// GLOSSARY.md.
const BANNED_WORDS: &[(&str, &str)] = &[
    ("pod", "task"),
    ("pods", "tasks"),
    ("helper", "name what it does"),
    ("helpers", "name what they do"),
    ("reign", "term"),
    ("herald", "discovery"),
];

/// Text that is banned from the core, in addition to clippy's checks there.
const BANNED_IN_CORE: &[&str] = &[
    "async ",
    ".await",
    "tokio",
    "tonic",
    "openraft",
    "SystemTime",
    "Instant",
    "HashMap",
    "std::env",
    "std::fs",
    "std::net::Tcp",
    "rand::",
];

/// Text that is banned from the manager, and the alternative. Managers access the outside world
/// through `manager/src/platform.rs`.
const BANNED_IN_MANAGER: &[(&str, &str)] = &[
    ("SystemTime", "the clock of `Platform`"),
    ("WallClock", "the clock of `Platform`"),
    ("use rand::", "the random numbers of `Platform`"),
    ("rand::random", "the random numbers of `Platform`"),
    ("rand::rng", "the random numbers of `Platform`"),
    (
        "SystemRandom",
        "the random numbers of `Platform`, or for secrets an exception here",
    ),
    ("TcpStream", "the network of `Platform`, or `Connect`"),
    ("TcpListener", "a value that the daemon passes in"),
    ("UdpSocket", "the network of `Platform`"),
    ("std::env", "`Config`"),
    ("fs::", "the disk of `Platform`"),
    ("Command::new(", "a value that the daemon passes in"),
];

/// Folder or file, the text that is allowed there in spite of the ban, and the reason. The list may
/// only get shorter.
const OUTSIDE_OF_MANAGER: &[(&str, &[&str], &str)] = &[
    (
        "manager/src/platform/clock.rs",
        &["SystemTime", "WallClock"],
        "the host's clock itself",
    ),
    (
        "manager/src/platform.rs",
        &["WallClock"],
        "puts the host's together",
    ),
    (
        "manager/src/platform/random.rs",
        &["use rand::", "rand::rng"],
        "the host's chance itself",
    ),
    (
        "manager/src/platform/network.rs",
        &["TcpStream"],
        "the host's network itself",
    ),
    ("manager/src/storage", &["fs::"], "the host's disk itself"),
    (
        "manager/src/membership/recovery.rs",
        &["fs::"],
        "changes a folder that no manager is open on",
    ),
    (
        "manager/src/ca/authority.rs",
        &["SystemRandom"],
        "serial numbers, which nobody may foresee",
    ),
    (
        "manager/src/ca/cluster_key.rs",
        &["SystemRandom"],
        "keys and nonces: secret",
    ),
    (
        "manager/src/ca/dial.rs",
        &["TcpStream"],
        "the daemon's connections, which it hands in as `Connect`",
    ),
];

/// Crates, and the workspace's crates that they must not depend on.
const FORBIDDEN_DEPENDENCIES: &[(&str, &[&str])] = &[
    (
        "proto/types",
        &["muster-proto", "tokio", "tonic", "prost", "rand"],
    ),
    (
        "proto",
        &["muster-core", "muster-manager", "muster-agent", "tokio"],
    ),
    (
        "manager/core",
        &["muster-proto", "tokio", "tonic", "rand", "openraft"],
    ),
    (
        "manager",
        &["muster-agent", "muster-cli", "muster-daemon", "bollard"],
    ),
    (
        "agent",
        &[
            "muster-core",
            "muster-manager",
            "muster-cli",
            "muster-daemon",
            "openraft",
        ],
    ),
    (
        "cli",
        &[
            "muster-core",
            "muster-manager",
            "muster-agent",
            "muster-daemon",
            "bollard",
        ],
    ),
    (
        "cli/compose",
        &["muster-proto", "muster-cli", "tokio", "tonic"],
    ),
    ("cli/daemon", &["muster-cli", "openraft"]),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the workspace")
        .to_owned()
}

fn walk(folder: &Path, ending: &str, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("a folder of the repository") {
        let path = entry.expect("an entry of it").path();
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default();
        if path.is_dir() && name != "target" && !name.starts_with('.') {
            walk(&path, ending, found);
        } else if name.ends_with(ending) {
            found.push(path);
        }
    }
}

/// Returns the text of each file, in order of its path from the root.
fn files(ending: &str) -> BTreeMap<String, String> {
    let mut found = Vec::new();
    walk(&root(), ending, &mut found);
    let relative = |path: &Path| {
        path.strip_prefix(root())
            .expect("below the root")
            .display()
            .to_string()
    };
    found
        .iter()
        .map(|path| {
            (
                relative(path),
                fs::read_to_string(path).expect("a text file"),
            )
        })
        .collect()
}

/// Returns the lines of a file before its unit tests.
fn product(text: &str) -> Vec<&str> {
    text.lines()
        .take_while(|line| *line != "#[cfg(test)]")
        .collect()
}

/// Returns whether the file has only tests.
fn is_test(path: &str) -> bool {
    path.starts_with("tests/tests/")
        || path.contains("/tests/")
        || path.contains("/testing/")
        || path.ends_with("/tests.rs")
}

fn verdict(problems: Vec<String>) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn files_hold_one_concept() {
    let mut problems = Vec::new();
    // Files of tests may have any number of cases.
    for (path, text) in files(".rs").into_iter().filter(|(path, _)| !is_test(path)) {
        let lines = product(&text).len();
        let allowed = LONG_FILES
            .iter()
            .find(|(long, ..)| *long == path)
            .map_or(FILE_LINES_MAX, |(_, allowed, _)| *allowed);
        if lines > allowed {
            problems.push(format!(
                "{path} has {lines} lines before its tests, {allowed} are allowed"
            ));
        } else if allowed > FILE_LINES_MAX && lines <= FILE_LINES_MAX {
            problems.push(format!(
                "{path} has only {lines} lines now: take it out of LONG_FILES"
            ));
        }
    }
    verdict(problems);
}

#[test]
fn functions_fit_a_screen() {
    let mut problems = Vec::new();
    for (path, text) in files(".rs").into_iter().filter(|(path, _)| !is_test(path)) {
        for (name, lines) in functions(&product(&text)) {
            let key = format!("{path}:{name}");
            let allowed = LONG_FUNCTIONS
                .iter()
                .find(|(long, ..)| *long == key)
                .map_or(FUNCTION_LINES_MAX, |(_, allowed, _)| *allowed);
            if lines > allowed {
                problems.push(format!("{key} has {lines} lines, {allowed} are allowed"));
            }
        }
    }
    verdict(problems);
}

/// Returns the name and the length of each function.
fn functions(lines: &[&str]) -> Vec<(String, usize)> {
    let mut found = Vec::new();
    for (number, line) in lines.iter().enumerate() {
        let indent = line.len() - line.trim_start().len();
        let Some((before, after)) = line.split_once("fn ") else {
            continue;
        };
        let heads = [
            "",
            "pub",
            "pub(crate)",
            "pub(super)",
            "async",
            "const",
            "unsafe",
            "extern",
            "\"C\"",
        ];
        if !before.split_whitespace().all(|word| heads.contains(&word)) {
            continue;
        }
        let name: String = after
            .chars()
            .take_while(|c| c.is_alphanumeric() || *c == '_')
            .collect();
        let end = format!("{}}}", " ".repeat(indent));
        let body = lines[number..].iter().position(|line| {
            *line == end
                || line.trim_end().ends_with(';') && line.len() - line.trim_start().len() == indent
        });
        if let Some(length) = body {
            found.push((name, length + 1));
        }
    }
    found
}

#[test]
fn every_file_says_what_it_is_for() {
    let silent = files(".rs").into_iter().filter(|(_, text)| {
        !text
            .lines()
            .next()
            .is_some_and(|line| line.starts_with("//! ") && line.len() > 12)
    });
    verdict(
        silent
            .map(|(path, _)| format!("{path} does not begin with a `//!` sentence"))
            .collect(),
    );
}

#[test]
fn comments_begin_with_their_subject() {
    let (mut sentences, mut odd) = (0, Vec::new());
    for (path, text) in files(".rs") {
        for sentence in comment_sentences(&text) {
            sentences += 1;
            let first = sentence
                .split(|c: char| !c.is_alphanumeric())
                .next()
                .unwrap_or_default();
            if ODD_BEGINNINGS.contains(&first) {
                odd.push(format!("{path}: {sentence}"));
            }
        }
    }
    assert!(sentences > 1_000, "only {sentences} sentences were found");
    if odd.len() * 100 > sentences * ODD_SENTENCES_PERCENT_MAX {
        verdict(odd);
    }
}

/// Returns the sentences of all comments. A comment ends at the first line of code.
fn comment_sentences(text: &str) -> Vec<String> {
    let mut sentences = Vec::new();
    let mut comment = String::new();
    for line in text.lines().map(str::trim_start).chain([""]) {
        match line.strip_prefix("//") {
            Some(words) => {
                comment.push_str(words.trim_start_matches(['/', '!']).trim());
                comment.push(' ');
            }
            None => {
                let found = comment
                    .split(". ")
                    .map(|sentence| sentence.trim().to_owned());
                sentences.extend(found.filter(|sentence| !sentence.is_empty()));
                comment.clear();
            }
        }
    }
    sentences
}

#[test]
fn banned_text_stays_out() {
    let mut problems = Vec::new();
    let this = "tests/tests/tidy.rs";
    for (path, text) in files(".rs")
        .into_iter()
        .chain(files(".md"))
        .filter(|(path, _)| path != this)
    {
        for (number, line) in text.lines().enumerate() {
            for (banned, instead) in BANNED
                .iter()
                .filter(|(banned, _)| line.contains(banned) && path.ends_with(".rs"))
            {
                problems.push(format!("{path}:{}: `{banned}`: {instead}", number + 1));
            }
            let words = line
                .split(|c: char| !c.is_alphanumeric())
                .map(str::to_ascii_lowercase);
            for word in words {
                let found = BANNED_WORDS.iter().find(|(banned, _)| *banned == word);
                // These documents may name words of other systems to explain Muster's own.
                if let Some((banned, instead)) =
                    found.filter(|_| path != "GLOSSARY.md" && path != "CONTRIBUTING.md")
                {
                    problems.push(format!(
                        "{path}:{}: the word {banned:?}: {instead}",
                        number + 1
                    ));
                }
            }
        }
    }
    verdict(problems);
}

#[test]
fn the_core_uses_no_runtime_clock_or_randomness() {
    let mut problems = Vec::new();
    for (path, text) in files(".rs")
        .into_iter()
        .filter(|(path, _)| path.starts_with("manager/core/src/"))
    {
        for (number, line) in product(&text)
            .iter()
            .enumerate()
            .filter(|(_, line)| !line.trim_start().starts_with("//"))
        {
            for banned in BANNED_IN_CORE
                .iter()
                .filter(|banned| line.contains(**banned))
            {
                problems.push(format!("{path}:{}: `{banned}` in the core", number + 1));
            }
        }
    }
    verdict(problems);
}

#[test]
fn the_manager_reaches_the_outside_world_only_through_its_traits() {
    let mut problems = Vec::new();
    let mut unused: Vec<(&str, &str)> = OUTSIDE_OF_MANAGER
        .iter()
        .flat_map(|(place, texts, _)| texts.iter().map(|text| (*place, *text)))
        .collect();
    for (path, text) in files(".rs")
        .into_iter()
        .filter(|(path, _)| path.starts_with("manager/src/") && !is_test(path))
    {
        for (number, line) in product(&text)
            .iter()
            .enumerate()
            .filter(|(_, line)| !line.trim_start().starts_with("//"))
        {
            for (banned, instead) in BANNED_IN_MANAGER
                .iter()
                .filter(|(banned, _)| line.contains(*banned))
            {
                let excepted = OUTSIDE_OF_MANAGER
                    .iter()
                    .find(|(place, texts, _)| path.starts_with(*place) && texts.contains(banned));
                match excepted {
                    Some((place, ..)) => unused.retain(|exception| exception != &(*place, *banned)),
                    None => {
                        problems.push(format!("{path}:{}: `{banned}`: use {instead}", number + 1))
                    }
                }
            }
        }
    }
    problems.extend(
        unused.iter().map(|(place, text)| {
            format!("{place} needs no `{text}`: take it out of the exceptions")
        }),
    );
    verdict(problems);
}

#[test]
fn dependencies_point_one_way() {
    let mut problems = Vec::new();
    for (folder, forbidden) in FORBIDDEN_DEPENDENCIES {
        let manifest =
            fs::read_to_string(root().join(folder).join("Cargo.toml")).expect("a manifest");
        let dependencies = manifest
            .split("[dev-dependencies]")
            .next()
            .unwrap_or_default();
        for name in forbidden.iter().filter(|name| {
            dependencies
                .lines()
                .any(|line| line.starts_with(&format!("{name}.")))
        }) {
            problems.push(format!("{folder}/Cargo.toml depends on {name}"));
        }
    }
    verdict(problems);
}

#[test]
fn tests_wait_on_conditions() {
    let mut problems = Vec::new();
    for (path, text) in files(".rs") {
        let lines: Vec<&str> = text.lines().collect();
        let tested = if is_test(&path) {
            0
        } else {
            product(&text).len()
        };
        // Exceptions are the function that polls with a deadline, and the benchmarks, which measure
        // times.
        if path == "tests/src/wait.rs"
            || path == "tests/tests/tidy.rs"
            || path.starts_with("tests/src/bin/bench/")
        {
            continue;
        }
        for (number, line) in lines
            .iter()
            .enumerate()
            .skip(tested)
            .filter(|(_, line)| line.contains("thread::sleep"))
        {
            problems.push(format!(
                "{path}:{}: a test that sleeps: {}",
                number + 1,
                line.trim()
            ));
        }
    }
    verdict(problems);
}

/// Checks that crates banned by `deny.toml` are not in the tree, even if cargo-deny is not
/// installed.
#[test]
fn banned_crates_stay_out() {
    let lock = fs::read_to_string(root().join("Cargo.lock")).expect("Cargo.lock");
    let banned = [
        "aws-lc-rs",
        "aws-lc-sys",
        "openssl-sys",
        "native-tls",
        "serde_yaml",
    ];
    let found = banned
        .iter()
        .filter(|name| lock.contains(&format!("name = \"{name}\"")));
    let mut problems: Vec<String> = found
        .map(|name| format!("Cargo.lock holds {name}"))
        .collect();
    if !lock.contains("name = \"openraft\"\nversion = \"0.9.25\"") {
        problems
            .push("openraft is not at 0.9.25, the version that Muster was tested with".to_owned());
    }
    verdict(problems);
}

/// ARCHITECTURE.md is a map, so everything that it names must exist.
#[test]
fn the_architecture_map_names_only_existing_paths() {
    let map = fs::read_to_string(root().join("ARCHITECTURE.md")).expect("ARCHITECTURE.md");
    let quoted = map.split('`').skip(1).step_by(2);
    let paths = quoted.filter(|text| {
        text.contains('/')
            && text
                .chars()
                .all(|c| c.is_alphanumeric() || "/._-".contains(c))
    });
    let missing = paths.filter(|path| !path.starts_with('/') && !root().join(path).exists());
    verdict(
        missing
            .map(|path| format!("ARCHITECTURE.md names `{path}`, which does not exist"))
            .collect(),
    );
}
