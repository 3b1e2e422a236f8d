//! Tests of the runtime spec. They compare whole values, so they fail if a default of `oci-spec` gets in.

use serde_json::{Value, json, to_value};

use super::*;

fn ids() -> UserIds {
    UserIds {
        user: 1000,
        group: 100,
        others: vec![5],
        home: "/home/web".to_owned(),
    }
}

fn container_json(definition: &Definition, late: &[LateMount]) -> Value {
    let spec = container(definition, Path::new("/root"), late, &ids()).unwrap();
    to_value(spec).unwrap()
}

/// Returns the process of an empty definition.
fn plain_process() -> Value {
    json!({
        "terminal": false,
        "user": { "uid": 1000, "gid": 100, "additionalGids": [5] },
        "args": [],
        "env": ["HOME=/home/web"],
        "cwd": "/",
        "capabilities": { "bounding": [], "permitted": [], "effective": [], "inheritable": [], "ambient": [] },
        "noNewPrivileges": true,
        "oomScoreAdj": 0,
        "rlimits": [],
    })
}

fn special_json(target: &str, kind: &str, options: &str) -> Value {
    let options: Vec<&str> = options.split(',').collect();
    json!({ "destination": target, "type": kind, "source": kind, "options": options })
}

fn disk(path: &str) -> DeviceNode {
    DeviceNode {
        path: path.into(),
        is_block: true,
        major: 8,
        minor: 1,
        mode: 0o660,
        uid: 0,
        gid: 6,
        access: "r".to_owned(),
    }
}

#[test]
fn a_plain_container_gets_no_default_of_the_library() {
    let definition = Definition {
        id: "web".to_owned(),
        ..Definition::default()
    };
    let mut namespaces = vec![
        json!({ "type": "mount" }),
        json!({ "type": "uts" }),
        json!({ "type": "pid" }),
        json!({ "type": "ipc" }),
        json!({ "type": "network", "path": format!("/proc/{}/ns/net", std::process::id()) }),
    ];
    if cgroup::is_unified() {
        namespaces.push(json!({ "type": "cgroup" }));
    }
    let rules = json!([
        { "allow": false, "access": "rwm" },
        { "allow": true, "type": "c", "access": "m" },
        { "allow": true, "type": "b", "access": "m" },
        { "allow": true, "type": "c", "major": 1, "minor": 3, "access": "rwm" },
        { "allow": true, "type": "c", "major": 1, "minor": 5, "access": "rwm" },
        { "allow": true, "type": "c", "major": 1, "minor": 7, "access": "rwm" },
        { "allow": true, "type": "c", "major": 1, "minor": 8, "access": "rwm" },
        { "allow": true, "type": "c", "major": 1, "minor": 9, "access": "rwm" },
        { "allow": true, "type": "c", "major": 5, "minor": 0, "access": "rwm" },
        { "allow": true, "type": "c", "major": 5, "minor": 1, "access": "rwm" },
        { "allow": true, "type": "c", "major": 5, "minor": 2, "access": "rwm" },
        { "allow": true, "type": "c", "major": 136, "access": "rwm" },
    ]);
    let expected = json!({
        "ociVersion": "1.0.2",
        "root": { "path": "/root", "readonly": false },
        "hostname": "",
        "process": plain_process(),
        "mounts": [
            special_json("/proc", "proc", "nosuid,noexec,nodev"),
            special_json("/dev", "tmpfs", "nosuid,strictatime,mode=755,size=65536k"),
            special_json("/dev/pts", "devpts", "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5"),
            special_json("/sys", "sysfs", "nosuid,noexec,nodev,ro"),
            special_json(cgroup::ROOT, "cgroup", "nosuid,noexec,nodev,ro"),
            special_json("/dev/mqueue", "mqueue", "nosuid,noexec,nodev"),
            special_json("/dev/shm", "tmpfs", "nosuid,noexec,nodev,mode=1777,size=65536k"),
        ],
        "linux": {
            "cgroupsPath": format!("/{}/web", cgroup::PARENT),
            "namespaces": namespaces,
            "resources": { "devices": rules },
            "devices": [],
            "sysctl": {},
            "maskedPaths": MASKED,
            "readonlyPaths": read_only_paths(),
        },
    });
    assert_eq!(container_json(&definition, &[]), expected);
}

#[test]
fn a_privileged_container_has_no_restrictions() {
    let host = HostAccess {
        is_privileged: true,
        shows_system_paths: true,
        shares_ipc: true,
        ..HostAccess::default()
    };
    let definition = Definition {
        host,
        ..Definition::default()
    };
    let spec = container_json(&definition, &[]);
    assert_eq!(spec["linux"]["maskedPaths"], json!([]));
    assert_eq!(spec["linux"]["readonlyPaths"], json!([]));
    assert_eq!(
        spec["linux"]["resources"]["devices"],
        json!([{ "allow": true, "access": "rwm" }])
    );
    assert_eq!(
        spec["mounts"][3],
        special_json("/sys", "sysfs", "nosuid,noexec,nodev")
    );
    assert_eq!(
        spec["mounts"][4],
        special_json(cgroup::ROOT, "cgroup", "nosuid,noexec,nodev")
    );
    assert_eq!(
        spec["mounts"][6],
        json!({ "destination": "/dev/shm", "type": "bind", "source": "/dev/shm", "options": ["rbind"] })
    );
}

#[test]
fn a_device_below_a_bind_mount_gets_a_rule_but_no_node() {
    let mut definition = Definition::default();
    definition.host.devices = vec![disk("/dev/sda1"), disk("/dev/disk/data")];
    let late = LateMount {
        source: "/disks".into(),
        target: "/dev/disk".into(),
        propagation: "rprivate".to_owned(),
        read_only: true,
    };
    let spec = container_json(&definition, &[late]);
    let rule = json!({ "allow": true, "type": "b", "major": 8, "minor": 1, "access": "r" });
    assert_eq!(spec["linux"]["resources"]["devices"][12], rule);
    assert_eq!(spec["linux"]["resources"]["devices"][13], rule);
    assert_eq!(
        spec["linux"]["devices"],
        json!([{ "path": "/dev/sda1", "type": "b", "major": 8, "minor": 1, "fileMode": 0o660, "uid": 0, "gid": 6 }])
    );
    assert_eq!(
        spec["mounts"][7]["options"],
        json!(["rbind", "rprivate", "rro"])
    );
}

#[test]
fn a_command_that_may_gain_privileges_lacks_the_field() {
    let mut definition = Definition::default();
    let plain = command(&Command::default(), &definition, &ids()).unwrap();
    assert_eq!(to_value(plain).unwrap(), plain_process());

    let privileged = Command {
        is_privileged: true,
        ..Command::default()
    };
    let process = command(&privileged, &definition, &ids()).unwrap();
    assert_eq!(process.no_new_privileges(), None);

    definition.allows_new_privileges = true;
    let process = command(&Command::default(), &definition, &ids()).unwrap();
    assert_eq!(process.no_new_privileges(), None);
}

#[test]
fn limits_keep_their_values() {
    let limits = Limits {
        memory_bytes: 4096,
        nano_cpus: 500_000_000,
        processes: 10,
    };
    let limited = to_value(resources(&limits, &HostAccess::default()).unwrap()).unwrap();
    assert_eq!(limited["memory"]["limit"], 4096);
    assert_eq!(limited["pids"], json!({ "limit": 10 }));
    assert_eq!(
        limited["cpu"],
        json!({ "quota": 50_000, "period": 100_000 })
    );

    let open_files = Rlimit {
        name: "nofile".to_owned(),
        soft: 64,
        hard: -1,
    };
    assert_eq!(
        to_value(rlimit(&open_files).unwrap()).unwrap(),
        json!({ "type": "RLIMIT_NOFILE", "soft": 64, "hard": u64::MAX })
    );
}

#[test]
fn every_capability_keeps_its_name() {
    for (capability, name) in numbered_capabilities() {
        let converted = oci_capabilities(capability).unwrap();
        assert_eq!(to_value(converted).unwrap(), json!([name]));
    }
}

#[test]
fn a_process_holds_what_its_restrictions_need_and_drops_only_what_it_was_not_granted() {
    let mut definition = Definition::default();
    assert_eq!(setup_capabilities(&definition), CapabilitySet::empty());

    definition.host.has_apparmor = true;
    assert_eq!(names(setup_capabilities(&definition)), ["CAP_MAC_OVERRIDE"]);

    definition.allows_new_privileges = true;
    assert_eq!(
        names(setup_capabilities(&definition)),
        ["CAP_SYS_ADMIN", "CAP_MAC_OVERRIDE"]
    );

    definition.capabilities = vec!["CAP_MAC_OVERRIDE".to_owned()];
    assert_eq!(names(setup_capabilities(&definition)), ["CAP_SYS_ADMIN"]);
}
