//! Checks of the house style that only need the sources. Rules that do not hold everywhere yet have
//! a ratchet. After TigerBeetle's `tidy.zig`.
//!
//! The sources are formatted, so a block ends at the first closing brace in the column of its first line.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// Longer files hold more than one concept. Clippy limits the length of functions.
const FILE_LINES_MAX: usize = 600;

/// Everyday words in comments and documents, the field's term for each, and the number of uses that are left.
/// The numbers may only decrease.
const EVERYDAY_WORDS: &[(&str, &str, usize)] = &[
    ("folder", "directory", 328),
    (", so that", "\"so\" for a result", 274),
    ("patience", "timeout", 4),
    ("surroundings", "environment", 5),
    ("trouble", "error", 8),
    ("packet rules", "nftables rules", 62),
    ("processor time", "CPU time", 17),
    ("name server", "DNS server", 60),
    ("a look", "a pass, or a check", 5),
    ("a text", "a string, or a message", 35),
];

/// Tests whose delay is the subject of the test, with the reason.
const DELAYS: &[(&str, &str)] = &[(
    "cli/daemon/src/port/tests/members.rs",
    "bytes must outlast a slow reader",
)];

/// Text that is banned from all sources, and the alternative.
const BANNED: &[(&str, &str)] = &[
    ("todo!(", "finish it, or leave it out"),
    ("unimplemented!(", "finish it, or leave it out"),
    ("#[ignore", "a test that is not run proves nothing"),
    ("dbg!(", "use tracing"),
    ("mod util", "name what it holds"),
    ("mod common", "name what it holds"),
    ("mod helper", "name what it holds"),
];

/// Words of other systems, or words without a meaning of their own. Muster's words are in
/// GLOSSARY.md.
const BANNED_WORDS: &[(&str, &str)] = &[
    ("pod", "task"),
    ("pods", "tasks"),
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
    (
        "cli/client",
        &["muster-program", "muster-daemon", "muster-agent"],
    ),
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

/// Returns the lines of a file before its module of unit tests. Other items for tests do not end them.
fn product(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    let is_module =
        |line: &str| line.ends_with('{') && line.split(' ').take(2).any(|word| word == "mod");
    let tests = lines
        .windows(2)
        .position(|pair| pair[0] == "#[cfg(test)]" && is_module(pair[1]));
    lines.truncate(tests.unwrap_or(lines.len()));
    lines
}

#[test]
fn only_a_module_of_tests_ends_the_product() {
    let product_lines = |text| product(text).len();
    assert_eq!(product_lines("#[cfg(test)]\nmod tests;\nfn a() {}\n"), 3);
    assert_eq!(
        product_lines("#[cfg(test)]\nfn fixture() {\n}\nfn a() {}\n"),
        4
    );
    assert_eq!(
        product_lines("fn a() {}\n#[cfg(test)]\nmod tests {\n}\n"),
        1
    );
    assert_eq!(
        product_lines("fn a() {}\n#[cfg(test)]\npub(crate) mod tests {\n}\n"),
        1
    );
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
        if lines > FILE_LINES_MAX {
            problems.push(format!(
                "{path} has {lines} lines before its tests, {FILE_LINES_MAX} are allowed"
            ));
        }
    }
    verdict(problems);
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
fn prose_has_the_words_of_the_field() {
    let mut prose = String::new();
    for (path, text) in files(".rs").into_iter().chain(files(".md")) {
        let lines = text.lines().map(str::trim_start);
        for line in lines.filter(|line| path.ends_with(".md") || line.starts_with("//")) {
            prose.push_str(&line.trim_start_matches(['/', '!']).trim().to_lowercase());
            prose.push(' ');
        }
    }
    let problems = EVERYDAY_WORDS
        .iter()
        .filter_map(|(word, instead, allowed)| {
            let uses = prose.matches(word).count();
            (uses > *allowed).then(|| {
                format!("{word:?} is used {uses} times, {allowed} are allowed: write {instead}")
            })
        });
    verdict(problems.collect());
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

/// Returns the numbers of the lines that sleep in real time, other than between two checks of a condition.
fn sleeps(lines: &[&str]) -> Vec<usize> {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let has_paused_tests = lines.iter().any(|line| line.contains("start_paused"));
    let is_allowed = |number: usize| {
        let mut depth = indent(lines[number]);
        for (above, line) in lines[..number].iter().enumerate().rev() {
            if line.trim().is_empty()
                || indent(line) >= depth
                || line.trim_start().starts_with([')', '{'])
            {
                continue;
            }
            depth = indent(line);
            if line.trim_start().starts_with("while ") || line.ends_with("loop {") {
                return true;
            }
            if line.contains("fn ") {
                let attribute = lines[above.saturating_sub(1)];
                let is_test = attribute.contains("test");
                return attribute.contains("start_paused") || !is_test && has_paused_tests;
            }
        }
        false
    };
    let sleeping = (0..lines.len()).filter(|number| {
        let line = lines[*number];
        line.contains("thread::sleep")
            || (line.contains(" sleep(") || line.contains("::sleep(")) && !is_allowed(*number)
    });
    sleeping.collect()
}

#[test]
fn a_sleep_is_found_unless_it_polls_or_time_is_paused() {
    let found = |text: &str| sleeps(&text.lines().collect::<Vec<_>>());
    assert_eq!(
        found("#[tokio::test]\nasync fn a() {\n    sleep(D).await;\n}"),
        [2]
    );
    assert_eq!(
        found("#[test]\nfn a() {\n    loop {\n        thread::sleep(D);\n    }\n}"),
        [3]
    );
    assert_eq!(
        found(
            "#[tokio::test]\nasync fn a() {\n    while !b() {\n        sleep(D).await;\n    }\n}"
        ),
        [0; 0]
    );
    assert_eq!(
        found("#[tokio::test(start_paused = true)]\nasync fn a() {\n    sleep(D).await;\n}"),
        [0; 0]
    );
}

#[test]
fn tests_wait_on_conditions() {
    let mut problems = Vec::new();
    for (path, text) in files(".rs") {
        // Benchmarks measure times.
        if path == "tests/tests/tidy.rs"
            || path.starts_with("tests/src/bin/bench/")
            || DELAYS.iter().any(|(file, _)| *file == path)
        {
            continue;
        }
        let lines: Vec<&str> = text.lines().collect();
        let first = if is_test(&path) {
            0
        } else {
            product(&text).len()
        };
        for number in sleeps(&lines[first..])
            .into_iter()
            .map(|number| number + first)
        {
            problems.push(format!(
                "{path}:{}: a test that sleeps: {}",
                number + 1,
                lines[number].trim()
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
