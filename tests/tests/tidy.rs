//! Checks of the house style that only need the sources. After TigerBeetle's `tidy.zig`.
//!
//! The sources are formatted, so a block ends at the first closing brace in the column of its first line.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// rustfmt silently skips an expression with a line that it cannot shorten, and the inside of most macros.
const LINE_CHARS_MAX: usize = 120;

/// Tests whose delay is the subject of the test, with the reason.
const DELAYS: &[(&str, &str)] = &[(
    "cli/daemon/src/transport/port/tests/members.rs",
    "bytes must outlast a slow reader",
)];

/// Text that is banned from all sources, and the alternative.
const BANNED: &[(&str, &str)] = &[
    ("todo!(", "finish it, or leave it out"),
    ("unimplemented!(", "finish it, or leave it out"),
    ("#[ignore", "use `#[muster_lab::test(full)]`"),
    ("dbg!(", "use tracing"),
    ("rustfmt::skip", "let rustfmt format it"),
    ("mod util", "name what it holds"),
    ("mod common", "name what it holds"),
    ("mod helper", "name what it holds"),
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
/// through `manager/raft/src/platform.rs`.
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

/// Directory or file, the text that is allowed there in spite of the ban, and the reason. The list may
/// only get shorter.
const OUTSIDE_OF_MANAGER: &[(&str, &[&str], &str)] = &[
    (
        "manager/raft/src/platform/clock.rs",
        &["SystemTime", "WallClock"],
        "the host's clock itself",
    ),
    (
        "manager/raft/src/host.rs",
        &["WallClock"],
        "puts the host's together",
    ),
    (
        "manager/raft/src/platform/random.rs",
        &["use rand::", "rand::rng"],
        "the host's chance itself",
    ),
    (
        "manager/raft/src/platform/network.rs",
        &["TcpStream"],
        "the host's network itself",
    ),
    (
        "manager/raft/src/storage",
        &["fs::"],
        "the host's disk itself",
    ),
    (
        "manager/raft/src/recovery.rs",
        &["fs::"],
        "changes a directory that no manager is open on",
    ),
    (
        "manager/ca/src/authority.rs",
        &["SystemRandom"],
        "serial numbers, which nobody may foresee",
    ),
    (
        "manager/ca/src/cluster_key.rs",
        &["SystemRandom"],
        "keys and nonces: secret",
    ),
    (
        "manager/src/leader/routes/key_change.rs",
        &["SystemRandom"],
        "nonces of signatures: secret",
    ),
    (
        "manager/ca/src/dial.rs",
        &["TcpStream"],
        "the daemon's connections, which it hands in as `Connect`",
    ),
];

/// Crates, and the workspace's crates that they must not depend on.
const FORBIDDEN_DEPENDENCIES: &[(&str, &[&str])] = &[
    (
        "proto/types",
        &[
            "muster-proto",
            "muster-docker",
            "tokio",
            "tonic",
            "prost",
            "rand",
        ],
    ),
    (
        "proto",
        &["muster-core", "muster-manager", "muster-agent", "tokio"],
    ),
    (
        "manager/core",
        &[
            "muster-proto",
            "muster-docker",
            "tokio",
            "tonic",
            "rand",
            "openraft",
        ],
    ),
    ("manager/codec", &["muster-proto", "tokio", "openraft"]),
    ("manager/ca", &["muster-raft", "muster-manager", "openraft"]),
    (
        "manager/raft",
        &["muster-manager", "muster-agent", "rmp-serde"],
    ),
    (
        "manager",
        &[
            "muster-agent",
            "muster-cli",
            "muster-daemon",
            "bollard",
            "openraft",
            "rmp-serde",
        ],
    ),
    (
        "agent",
        &[
            "muster-compose",
            "muster-core",
            "muster-manager",
            "muster-raft",
            "muster-cli",
            "muster-daemon",
            "openraft",
        ],
    ),
    (
        "agent/ingress",
        &[
            "muster-agent",
            "muster-core",
            "muster-manager",
            "muster-proto",
        ],
    ),
    (
        "cli/commands",
        &[
            "muster-core",
            "muster-manager",
            "muster-raft",
            "muster-agent",
            "muster-daemon",
            "bollard",
        ],
    ),
    (
        "cli/compose",
        &["muster-proto", "muster-cli", "tokio", "tonic"],
    ),
    (
        "proto/docker",
        &[
            "muster-proto",
            "muster-core",
            "muster-cli",
            "muster-docker-api",
            "tokio",
            "tonic",
            "http",
        ],
    ),
    ("cli/daemon", &["muster-cli", "openraft"]),
    ("cli/demo", &["muster-daemon", "muster-manager"]),
    (
        "cli/client",
        &[
            "muster-program",
            "muster-demo",
            "muster-daemon",
            "muster-agent",
        ],
    ),
];

/// The modules of `manager/src`. Outside of its tests, each may only use those before it.
const MANAGER_LAYERS: &[&str] = &[
    "preflight",
    "bootstrap",
    "membership",
    "status",
    "streams",
    "leases",
    "dispatcher",
    "leader",
    "node_copies",
    "handle",
    "notifier",
    "api",
    "manager",
];

/// The same for `manager/raft/src`.
const RAFT_LAYERS: &[&str] = &[
    "failure",
    "changes",
    "names",
    "platform",
    "raft_types",
    "storage",
    "host",
    "events",
    "consensus",
    "replica",
    "group",
    "recovery",
    "replication",
];

/// The same for `manager/core/src`. A module with a line of its own is no part of the layer of its parent.
const CORE_LAYERS: &[&str] = &[
    "cluster",
    "services",
    "formats",
    "rejection",
    "state",
    "action",
    "command",
    "migrate",
    "cluster::liveness",
    "services::memory",
    "cluster::lease_timing",
    "services::predicates",
    "services::constraints",
    "services::sidecar_owners",
    "images::cleanup",
    "cluster::notifications",
    "volumes",
    "services::members",
    "services::task_steps",
    "images",
    "cluster::access",
    "routing",
    "stacks::dependencies",
    "cluster::keys",
    "assign",
    "plan",
    "services::progress",
    "services::runs",
    "volumes::operations",
    "cluster::drain",
    "stacks::release",
    "admission::change",
    "admission",
    "cluster::audit",
    "cluster::events",
    "cluster::problems",
    "apply",
    "preview",
    "cluster::host_loss",
    "stacks",
    "cluster::recovery",
];

/// The same for `cli/daemon/src`.
const DAEMON_LAYERS: &[&str] = &[
    "settings",
    "Settings",
    "logging",
    "clock",
    "storage",
    "engine",
    "identity",
    "transport",
    "member",
    "transitions",
    "host",
    "doctor",
    "api",
    "processes",
];

/// The same for `cli/commands/src`.
const CLI_LAYERS: &[&str] = &[
    "error",
    "out",
    "format",
    "response",
    "environment",
    "connect",
    "flags",
    "view",
    "wait",
    "task_name",
    "spec",
    "context",
    "sending",
    "preview",
    "filter",
    "commands",
    "app",
    "testing",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the workspace")
        .to_owned()
}

fn walk(dir: &Path, ending: &str, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("a directory of the repository") {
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

/// Returns whether the file is part of a manager's shell, which a simulation runs.
fn is_manager(path: &str) -> bool {
    ["manager/src/", "manager/raft/src/", "manager/ca/src/"]
        .iter()
        .any(|sources| path.starts_with(sources))
}

fn verdict(problems: Vec<String>) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

/// Returns the numbers of the lines that are too long. Those with a raw string are not, because it cannot be wrapped.
fn long_lines(text: &str) -> Vec<usize> {
    let mut closing = None::<String>;
    let mut found = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let mut rest = line;
        let mut is_raw = closing.is_some();
        loop {
            if let Some(end) = &closing {
                let Some((_, after)) = rest.split_once(end) else {
                    break;
                };
                closing = None;
                rest = after;
            }
            let opening = rest.match_indices('r').find_map(|(at, _)| {
                let after = rest[at + 1..].trim_start_matches('#');
                let hashes = &rest[at + 1..rest.len() - after.len()];
                let before = rest[..at].strip_suffix('b').unwrap_or(&rest[..at]);
                let is_token = before.is_empty() || before.ends_with([' ', '(', '[', '&']);
                Some((
                    format!("\"{hashes}"),
                    after.strip_prefix('"').filter(|_| is_token)?,
                ))
            });
            let Some((end, after)) = opening else { break };
            closing = Some(end);
            rest = after;
            is_raw = true;
        }
        if !is_raw && line.chars().count() > LINE_CHARS_MAX {
            found.push(number);
        }
    }
    found
}

#[test]
fn only_a_raw_string_excuses_a_long_line() {
    let long = "x".repeat(LINE_CHARS_MAX + 1);
    let text = format!("f(r#\"a\"\n{long}\n\"#);\n{long}\ng(r\"{long}\");\n\"manager\" {long}");
    assert_eq!(long_lines(&text), [4, 6]);
}

#[test]
fn lines_are_short_enough_for_rustfmt() {
    let mut problems = Vec::new();
    for (path, text) in files(".rs") {
        problems.extend(long_lines(&text).into_iter().map(|number| {
            format!("{path}:{number}: over {LINE_CHARS_MAX} characters; wrap a string with `\\`, or name a part")
        }));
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
fn banned_text_stays_out() {
    let mut problems = Vec::new();
    let exempt = ["tests/tests/tidy.rs", "tests/lab/macros/src/lib.rs"];
    for (path, text) in files(".rs") {
        if exempt.contains(&path.as_str()) {
            continue;
        }
        for (number, line) in text.lines().enumerate() {
            for (banned, instead) in BANNED.iter().filter(|(banned, _)| line.contains(banned)) {
                problems.push(format!("{path}:{}: `{banned}`: {instead}", number + 1));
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
            // A field such as `awaits_successor` is not the keyword.
            let line = line.replace(".awaits_", ".");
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
        .filter(|(path, _)| is_manager(path) && !is_test(path))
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
    for (dir, forbidden) in FORBIDDEN_DEPENDENCIES {
        let manifest = fs::read_to_string(root().join(dir).join("Cargo.toml")).expect("a manifest");
        let dependencies = manifest
            .split("[dev-dependencies]")
            .next()
            .unwrap_or_default();
        for name in forbidden.iter().filter(|name| {
            dependencies
                .lines()
                .any(|line| line.starts_with(&format!("{name}.")))
        }) {
            problems.push(format!("{dir}/Cargo.toml depends on {name}"));
        }
    }
    verdict(problems);
}

/// Splits code into words, `::` and other single characters. Drops the lines that are comments.
fn tokens(code: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut tokens = Vec::new();
    for line in code.lines() {
        let mut rest = line.trim_start();
        if rest.starts_with("//") {
            continue;
        }
        while let Some(first) = rest.chars().next() {
            let length = if is_word(first) {
                rest.find(|c| !is_word(c)).unwrap_or(rest.len())
            } else if rest.starts_with("::") {
                2
            } else {
                first.len_utf8()
            };
            tokens.push(&rest[..length]);
            rest = rest[length..].trim_start();
        }
    }
    tokens
}

/// Returns the paths from the crate's root that code names, through `crate::` or through `super::`. Groups are
/// expanded. `module` is the path of the code's own module.
fn paths_in_crate(code: &str, module: &[&str]) -> BTreeSet<String> {
    let tokens = tokens(code);
    let mut paths = BTreeSet::new();
    for start in 0..tokens.len() {
        let mut rest = &tokens[start..];
        let mut prefix = module;
        if let Some(path) = rest.strip_prefix(&["crate", "::"]) {
            rest = path;
            prefix = &[];
        } else if !rest.starts_with(&["super", "::"]) || tokens[..start].ends_with(&["::"]) {
            continue;
        }
        while let Some(path) = rest.strip_prefix(&["super", "::"]) {
            rest = path;
            prefix = &prefix[..prefix.len().saturating_sub(1)];
        }
        expand(prefix, rest, &mut paths);
    }
    paths
}

/// Adds the path or group at the start of `tokens` to `paths`, and returns the tokens after it.
fn expand<'a>(
    prefix: &[&str],
    tokens: &'a [&'a str],
    paths: &mut BTreeSet<String>,
) -> &'a [&'a str] {
    match tokens {
        ["{", group @ ..] => {
            let mut rest = group;
            loop {
                rest = match rest {
                    [] => return rest,
                    ["}", after @ ..] => return after,
                    [",", after @ ..] | ["as", _, after @ ..] => after,
                    _ => expand(prefix, rest, paths),
                };
            }
        }
        [segment, "::", rest @ ..] => expand(&[prefix, &[*segment]].concat(), rest, paths),
        [last, rest @ ..] => {
            paths.insert([prefix, &[*last]].concat().join("::"));
            rest
        }
        [] => tokens,
    }
}

/// Returns the position of the innermost layer that contains the path.
fn layer_of(layers: &[&str], path: &str) -> Option<usize> {
    let contains = |layer: &str| path == layer || path.starts_with(&format!("{layer}::"));
    (0..layers.len())
        .filter(|position| contains(layers[*position]))
        .max_by_key(|position| layers[*position].len())
}

/// Checks one file against the order of the layers. `path` is relative to the crate's `src`.
fn layer_violations(layers: &[&str], path: &str, text: &str) -> Vec<String> {
    let module: Vec<&str> = path
        .trim_end_matches(".rs")
        .trim_end_matches("/mod")
        .split('/')
        .collect();
    let Some(position) = layer_of(layers, &module.join("::")) else {
        return vec![format!(
            "{path}: add `{}` to the order of the layers",
            module[0]
        )];
    };
    let layer = layers[position];
    paths_in_crate(&product(text).join("\n"), &module)
        .into_iter()
        .filter(|used| layer_of(layers, used).is_none_or(|used| used > position))
        .map(|used| format!("{path}: `crate::{used}` is not in a layer below `{layer}`"))
        .collect()
}

#[test]
fn paths_from_the_root_are_found_in_groups_and_inline() {
    let paths = |code| {
        paths_in_crate(code, &["outer", "inner"])
            .into_iter()
            .collect::<Vec<_>>()
    };
    assert_eq!(paths("use crate::a::{b, c};"), ["a::b", "a::c"]);
    assert_eq!(
        paths("use crate::{\n    a::{self, x::{y, z}},\n    b as w,\n};\nf(g, h);"),
        ["a::self", "a::x::y", "a::x::z", "b"]
    );
    assert_eq!(
        paths("let x: crate::a::X = crate::b::f(c);"),
        ["a::X", "b::f"]
    );
    assert_eq!(
        paths("use super::a;\nuse super::super::{b, c};"),
        ["b", "c", "outer::a"]
    );
    assert!(paths("/// See [`crate::a`].\npub(crate) use my_crate::b;").is_empty());
}

#[test]
fn a_layer_may_only_use_itself_and_those_below() {
    let found = |path, text| layer_violations(&["low", "high"], path, text);
    assert!(found("high/a.rs", "use crate::{high::b, low::c};").is_empty());
    assert!(
        found(
            "low.rs",
            "#[cfg(test)]\nmod tests {\n    use crate::high;\n}"
        )
        .is_empty()
    );
    assert_eq!(
        found("low/a.rs", "use crate::{Reexported, high::b, low::c};"),
        [
            "low/a.rs: `crate::Reexported` is not in a layer below `low`",
            "low/a.rs: `crate::high::b` is not in a layer below `low`",
        ]
    );
    assert_eq!(
        found("new.rs", ""),
        ["new.rs: add `new` to the order of the layers"]
    );
}

#[test]
fn the_modules_of_core_manager_daemon_and_commands_depend_one_way() {
    let crates = [
        ("manager/core/src/", CORE_LAYERS),
        ("manager/raft/src/", RAFT_LAYERS),
        ("manager/src/", MANAGER_LAYERS),
        ("cli/daemon/src/", DAEMON_LAYERS),
        ("cli/commands/src/", CLI_LAYERS),
    ];
    let mut problems = Vec::new();
    for (path, text) in files(".rs").iter().filter(|(path, _)| !is_test(path)) {
        for (sources, layers) in crates {
            if let Some(path) = path.strip_prefix(sources).filter(|path| *path != "lib.rs") {
                problems.extend(layer_violations(layers, path, text));
            }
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
