//! Every listing gives scripts a value beside each time, size, duration and share that it words for people.

use std::{collections::BTreeSet, fs, path::Path};

use muster_lab::require;
use muster_tests::{binary, busybox, engine, laptop::Laptop};
use serde_json::{Map, Value};

/// The commands that list something in the test's cluster, each with the file that makes its list.
const LISTINGS: &[(&str, &str)] = &[
    ("audit", "audit.rs"),
    ("backup-store ls", "backup/store.rs"),
    ("cert ls", "cert.rs"),
    ("config ls", "file/ls.rs"),
    ("doctor", "local/doctor.rs"),
    ("image ls", "image/ls.rs"),
    ("image ls --cluster", "image/ls.rs"),
    ("job ls", "job.rs"),
    ("job runs shop_report", "job.rs"),
    ("network ls", "network/ls.rs"),
    ("node ls", "node/ls.rs"),
    ("notify ls", "notify.rs"),
    ("ps -p shop", "project/ps.rs"),
    ("route ls", "route.rs"),
    ("service ls", "service/ls.rs"),
    ("service ps shop_web", "service/tasks.rs"),
    ("stack backups shop", "stack/backups.rs"),
    ("stack history shop", "stack/history.rs"),
    ("stack ls", "stack/ls.rs"),
    ("stats --no-stream", "stats.rs"),
    ("token ls", "token.rs"),
    ("volume backups shop_data", "volume/backups.rs"),
    ("volume ls", "volume/ls.rs"),
    ("volume ls --former", "volume/former.rs"),
];

/// The listings whose rows need a server outside of the cluster, each with a template that has its values.
const EMPTY_LISTINGS: &[(&str, &str, &str)] = &[
    ("address ls", "address.rs", "{{.TTLMs}}"),
    ("registry ls", "registry/ls.rs", "{{.CreatedAtTime}}"),
];

/// The files whose lists have only names, timestamps and sentences.
const PLAIN_LISTS: &[&str] = &["contexts.rs", "dns_zone.rs", "rebalance.rs", "status.rs"];

/// Fields with a sentence, or with text of the user.
const FREE_TEXT: &[&str] = &[
    "Command", "Detail", "Details", "Error", "Labels", "Problem", "Problems",
];

const FILE: &str = "
services:
  web:
    image: 'app:1'
    restart: always
    volumes: ['data:/data']
    deploy: {update_config: {monitor: 1ms}}
    x-muster: {routes: ['shop.test:80']}
  report: {image: 'app:1', command: 'sleep 0', x-muster: {schedule: '@yearly'}}
volumes: {data: }";

/// Returns the endings of which the value beside this text must have one. They are none if it needs no value.
fn endings(text: &str) -> &'static [&'static str] {
    let is_digits = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit());
    for word in text.split([' ', ',', '(', ')']) {
        let unit = word.trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == '.');
        let has_number = unit.len() < word.len();
        let singular = word.trim_end_matches('s');
        if [
            "ago", "second", "minute", "hour", "day", "week", "month", "year",
        ]
        .contains(&singular)
        {
            return &["Time", "Ms"];
        }
        if has_number && ["B", "KiB", "MiB", "GiB", "TiB"].contains(&unit) {
            return &["Bytes"];
        }
        if has_number && muster_types::parse::duration(word).is_ok() && !unit.is_empty() {
            return &["Ms"];
        }
        let is_share = word
            .split_once('/')
            .is_some_and(|(part, whole)| is_digits(part) && is_digits(whole));
        if is_share
            || word == "of" && text.starts_with(|first: char| first.is_ascii_digit())
            || unit == "%"
        {
            return &["Number"];
        }
    }
    &[]
}

/// Returns the fields of the row that break the rule.
fn faults(row: &Map<String, Value>) -> Vec<String> {
    let mut faults = Vec::new();
    for (field, value) in row {
        let is_number = ["Bytes", "Ms", "Number"]
            .iter()
            .any(|ending| field.ends_with(ending));
        let is_timestamp = value.as_str().is_some_and(|text| {
            text.starts_with("20") && text.contains('T') && text.ends_with('Z')
        });
        let has_wrong_type =
            is_number && !value.is_number() || field.ends_with("Time") && !is_timestamp;
        if has_wrong_type && !value.is_null() {
            faults.push(format!("{field} is {value}"));
        }
        let text = value
            .as_str()
            .filter(|_| !FREE_TEXT.contains(&field.as_str()));
        let endings = endings(text.unwrap_or_default());
        let has_value = row.iter().any(|(other, other_value)| {
            let rest = other.strip_prefix(field.as_str()).unwrap_or_default();
            !other_value.is_null() && endings.iter().any(|ending| rest.ends_with(ending))
        });
        if !endings.is_empty() && !has_value {
            faults.push(format!("{field} is {value}, and has no value"));
        }
    }
    faults
}

fn files_with_lists(directory: &Path, prefix: &str, found: &mut BTreeSet<String>) {
    for entry in fs::read_dir(directory).expect("a directory") {
        let entry = entry.expect("an entry");
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
        if entry.path().is_dir() {
            files_with_lists(&entry.path(), &format!("{name}/"), found);
            continue;
        }
        let source = fs::read_to_string(entry.path()).expect("a source");
        if source.contains(" List::new(") || source.contains("&List::new(") {
            found.insert(name);
        }
    }
}

#[test]
fn no_listing_escapes_the_rule() {
    let commands = Path::new(env!("CARGO_MANIFEST_DIR")).join("../cli/commands/src/commands");
    let mut found = BTreeSet::new();
    files_with_lists(&commands, "", &mut found);
    let mut known: BTreeSet<String> = LISTINGS
        .iter()
        .map(|(_, file)| (*file).to_owned())
        .collect();
    known.extend(EMPTY_LISTINGS.iter().map(|(_, file, _)| (*file).to_owned()));
    known.extend(PLAIN_LISTS.iter().map(|file| (*file).to_owned()));
    assert_eq!(found, known, "add each new listing to this file");

    let row = serde_json::json!({"Backup": "7 minutes ago", "Size": "45.74MiB", "Delay": "1m30s", "Replicas": "2/3"});
    assert_eq!(faults(row.as_object().expect("an object")).len(), 4);
}

#[muster_lab::test(full(embedded), lease = 15)]
fn every_listing_has_values_for_scripts_and_the_audit_log_has_the_changes() {
    require!(busybox::present());
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.load_busybox(&["app:1", "tool:1"]);
    laptop.write("compose.yml", FILE);
    laptop.ok("mkdir store; admin backup-store add local $PWD/store
        admin up -p shop; admin job start shop_report
        admin exec shop_web touch /data/rows; admin stack backup shop
        admin image push --archive image.tar tool:1; echo text | admin config create page -
        admin token create ci --role viewer --expires 24h
        echo http://$HOST0:9/ | admin secret create hook -; admin notify add ops --url-secret hook --delay 1h
        admin service create -q --name old --mount source=old,target=/old app:1
        admin exec old touch /old/rows; admin service rm old");
    laptop.until("admin volume rm old");

    for (command, _) in LISTINGS {
        // `doctor` exits with 1 if it finds a problem.
        let listed = laptop.until(&format!(
            "{{ admin {command} --format json || true; }} | grep '^{{'"
        ));
        for line in listed.lines() {
            let row: Map<String, Value> = serde_json::from_str(line).expect(line);
            assert_eq!(faults(&row), [""; 0], "{command}: {line}");
        }
    }
    for (command, _, template) in EMPTY_LISTINGS {
        laptop.ok(&format!("admin {command} --format '{template}'"));
    }

    laptop.ok("admin node update --label-add trustzone=a self; admin volume rm --former --now old");
    let records = laptop.ok("admin audit --format '{{.Action}}: {{.Detail}}'");
    for words in [
        "node update: label trustzone none -> a",
        "volume rm: data kept for recovery",
        "volume rm --former: former data on node ",
        "role viewer",
        "config create: created with revision 1",
    ] {
        assert!(records.contains(words), "no {words:?} in {records}");
    }
    assert!(!records.contains("http://"), "{records}");
}
