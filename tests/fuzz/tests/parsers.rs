//! Fuzz targets for public parsers. The targets for private ones are among their unit tests.

use std::fmt::Debug;

use muster_cli::{connect::Host, filter::Filter, format::flag::Format, spec::words};
use muster_fuzz::{bytes, text};
use muster_proto::unlock_key::UnlockKey;
use muster_types::{
    access::{Grant, GrantKind},
    backup::{BackupMethod, Retention, S3Credentials, StoreLocation},
    engine_options::oom_score,
    id::TaskId,
    parse::{self, ParseError},
    placeholder::content,
    privileges::Device,
    route::htpasswd,
    show,
    trust::Digest,
};

/// Checks that every rejection names the mistake and the accepted format.
#[track_caller]
fn explains<T>(samples: &[&str], read: impl Fn(&str) -> Result<T, ParseError>) {
    text(samples, |input| {
        let Err(error) = read(input) else { return true };
        assert!(
            !error.wrong.is_empty() && !error.accepted.is_empty(),
            "{error}"
        );
        false
    });
}

/// Checks that every accepted value is read back from its printed form.
#[track_caller]
fn round_trips<T: Debug + PartialEq, E>(
    samples: &[&str],
    read: impl Fn(&str) -> Result<T, E>,
    print: impl Fn(&T) -> String,
) {
    text(samples, |input| {
        let Ok(value) = read(input) else { return false };
        assert_eq!(read(&print(&value)).ok(), Some(value));
        true
    });
}

#[test]
#[should_panic(expected = "failing input")]
fn fuzz_finds_a_planted_overflow() {
    text(&["n=10"], |input| {
        let number = input
            .strip_prefix("n=")
            .and_then(|digits| digits.parse::<u64>().ok());
        number.is_some_and(|number| number.checked_mul(1_000).expect("no overflow") > 0)
    });
}

#[test]
#[should_panic(expected = "failing input")]
fn fuzz_finds_a_planted_split_of_a_character() {
    text(&["10ms"], |input| {
        input.len() > 2 && input.split_at(2).1 == "ms"
    });
}

#[test]
#[should_panic(expected = "is rejected")]
fn fuzz_needs_valid_samples() {
    explains(&["ten"], parse::duration);
}

#[test]
fn fuzz_quantities() {
    round_trips(&["1h2m30s", "1.5d", "500ms"], parse::duration, |time| {
        show::duration(*time)
    });
    round_trips(&["0.5", "12"], parse::cpus, |nanos| show::cpus(*nanos));
    round_trips(&["1.5g", "64MiB"], parse::memory, ToString::to_string);
    explains(&["10%"], parse::percent);
    explains(&["-500"], oom_score);
    explains(&["nofile=1024:2048", "nproc=-1"], parse::ulimit);
    explains(&["SIGTERM", "RTMIN+3", "9"], parse::signal);
}

#[test]
fn fuzz_network_flags() {
    explains(
        &[
            "8000-8002:80-82",
            "53:53/udp",
            "published=8000,target=80,mode=host,protocol=tcp",
        ],
        parse::port,
    );
    explains(
        &["shop.test/api:8000,strip-path,sticky,protocol=h2c,allow=10.0.0.0/8"],
        parse::route,
    );
    explains(&["10.0.0.0/8", "fd00::/64"], parse::address_range);
    explains(&["node.test:7377", "[fd00::1]:7377"], parse::address);
    explains(&["name=app,alias=db"], parse::attachment);
    round_trips(&["10.0.0.0/16"], parse::subnet, ToString::to_string);
    round_trips(
        &["db:10.0.0.5", "db=[fd00::1]"],
        parse::host_entry,
        String::clone,
    );
}

#[test]
fn fuzz_container_flags() {
    explains(
        &[
            "type=volume,source=data,target=/data",
            "type=bind,source=/srv,target=/srv,readonly",
            "type=tmpfs,target=/tmp,tmpfs-size=64m,tmpfs-mode=1777",
        ],
        parse::mount,
    );
    explains(
        &["source=db,target=/etc/db,uid=1000,gid=1000,mode=0400"],
        parse::secret,
    );
    explains(
        &["/dev/sda:/dev/disk:r", "vendor.com/class=name"],
        Device::parse,
    );
    explains(&["net.core.somaxconn=1024"], parse::sysctl);
    explains(
        &["node.labels.zone==a", "node.hostname!=db1"],
        parse::constraint,
    );
}

#[test]
fn fuzz_image_references() {
    let pinned = format!("registry.test:5000/team/app:1.0@sha256:{}", "a1".repeat(32));
    round_trips(&["app:1.0", &pinned], parse::image, ToString::to_string);
    explains(&["registry.test:5000"], parse::registry);
}

#[test]
fn fuzz_grants() {
    for (kind, sample) in [
        (GrantKind::Port, "8000-8010"),
        (GrantKind::Bind, "/srv/shop:ro"),
        (GrantKind::Route, "*.shop.test"),
    ] {
        explains(&[sample], |input| Grant::parse(kind, input));
    }
}

#[test]
fn fuzz_backup_settings() {
    round_trips(
        &["last=3,daily=7,weekly=4", "all"],
        Retention::parse,
        ToString::to_string,
    );
    text(
        &["/srv/backups", "s3://store.test:9000/bucket/shop"],
        |input| StoreLocation::parse(input).is_ok(),
    );
    text(&[r#"["pg_dump", "shop"]"#, "pg_dump shop"], |input| {
        BackupMethod::parse(None, Some(input)).is_ok()
    });
    let file = "# shop\nexport AWS_ACCESS_KEY_ID=a1\r\nAWS_SECRET_ACCESS_KEY=b2\n";
    bytes(&[file], |input| S3Credentials::parse(input).is_ok());
}

#[test]
fn fuzz_env_files() {
    let file = "\u{feff}# shop\r\nA=1\r\nB=two words\r\n";
    let utf16: Vec<u8> = file.encode_utf16().flat_map(u16::to_le_bytes).collect();
    bytes(&[file.as_bytes(), &utf16[..]], |input| {
        parse::env_file(input).is_ok()
    });
}

#[test]
fn fuzz_templates() {
    let sample = r#"{{.Task.Slot}} {{- env "A" }} {{if eq .Task.Slot "1"}}a{{else}}b{{end}}"#;
    bytes(&[sample], |input| content::check(input).is_ok());
}

#[test]
fn fuzz_htpasswd() {
    let bcrypt = format!("# users\nalice:$2y$05${}\n", "a".repeat(53));
    let others = "alice:$apr1$ab$jiiV6N7hIIuIoJbc1hxOE/\r\nb:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=";
    bytes(&[bcrypt.as_str(), others], |input| {
        let Err(error) = htpasswd::parse(input) else {
            return true;
        };
        assert!(!error.contains("alice") && !error.contains('$'), "{error}");
        false
    });
}

#[test]
fn fuzz_keys_and_ids() {
    let key = UnlockKey::from_bytes([7; 32]).to_string();
    round_trips(&[&key], str::parse::<UnlockKey>, ToString::to_string);
    let id = TaskId::from_bits(u128::MAX).to_string();
    round_trips(&[&id], str::parse::<TaskId>, ToString::to_string);
    text(&[&"a1".repeat(32)], |input| input.parse::<Digest>().is_ok());
}

#[test]
fn fuzz_command_line_values() {
    round_trips(&[r#"sh -c 'a b' "c \"d\"" e\ f"#], words::split, |list| {
        words::join(list)
    });
    text(&[r"table {{.ID}}\t{{json .Spec.Name}}"], |input| {
        input.parse::<Format>().is_ok()
    });
    text(&["label=team=shop"], |input| {
        input.parse::<Filter>().is_ok()
    });
    let hosts = [
        "ssh://me@a.test:22/a.sock,https://[fd00::1]:7377",
        "unix:///a.sock",
    ];
    text(&hosts, |input| input.parse::<Host>().is_ok());
}
