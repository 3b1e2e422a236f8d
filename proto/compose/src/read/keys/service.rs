//! The keys of a service.

use super::super::fields::{
    KeySupport::{Harmless, NoEffect, Read, Restricts, Unsupported},
    Keys,
};

pub(in super::super) const SERVICE: Keys = &[
    ("image", Read),
    ("x-muster", Read),
    ("command", Read),
    ("entrypoint", Read),
    ("environment", Read),
    ("env_file", Read),
    ("label_file", Read),
    ("labels", Read),
    ("ports", Read),
    ("expose", Harmless),
    ("volumes", Read),
    ("tmpfs", Read),
    ("networks", Read),
    ("network_mode", Read),
    ("links", Read),
    (
        "external_links",
        NoEffect("containers outside of the stack are reached through a common network"),
    ),
    ("extra_hosts", Read),
    ("dns", Read),
    ("dns_search", Read),
    ("dns_opt", Read),
    ("hostname", Read),
    ("domainname", NoEffect("write the whole name in hostname")),
    (
        "mac_address",
        NoEffect("the engine chooses the address of each container"),
    ),
    ("secrets", Read),
    ("configs", Read),
    ("credential_spec", NoEffect("it is for Windows")),
    ("isolation", NoEffect("it is for Windows")),
    ("depends_on", Read),
    ("healthcheck", Read),
    ("restart", Read),
    ("init", Read),
    ("read_only", Read),
    ("tty", Read),
    ("stdin_open", Read),
    ("user", Read),
    ("working_dir", Read),
    ("group_add", Read),
    ("stop_grace_period", Read),
    ("stop_signal", Read),
    ("cap_add", Read),
    ("cap_drop", Read),
    ("sysctls", Read),
    ("ulimits", Read),
    ("oom_score_adj", Read),
    ("logging", Read),
    ("privileged", Read),
    ("devices", Read),
    ("security_opt", Read),
    (
        "userns_mode",
        Restricts {
            except: &["host"],
            instead: "the engine's own setting for user namespaces applies",
        },
    ),
    ("ipc", Read),
    ("pid", Read),
    (
        "cgroup_parent",
        Restricts {
            except: &[],
            instead: "the engine chooses the cgroup",
        },
    ),
    (
        "cgroupns_mode",
        Restricts {
            except: &["host"],
            instead: "the engine's own setting applies, which is private with cgroup v2",
        },
    ),
    (
        "cgroup",
        Restricts {
            except: &["host"],
            instead: "the engine's own setting applies, which is private with cgroup v2",
        },
    ),
    ("shm_size", Read),
    ("cpus", Read),
    ("mem_limit", Read),
    ("mem_reservation", Read),
    ("pids_limit", Read),
    (
        "memswap_limit",
        NoEffect("a task with a memory limit gets no swap"),
    ),
    (
        "mem_swappiness",
        NoEffect("the node's own setting for swap applies"),
    ),
    ("cpu_count", NoEffect("set deploy.resources.limits.cpus")),
    ("cpu_percent", NoEffect("set deploy.resources.limits.cpus")),
    ("cpu_shares", NoEffect("set deploy.resources.limits.cpus")),
    ("cpu_quota", Read),
    ("cpu_period", Read),
    (
        "cpu_rt_period",
        NoEffect("containers have no real-time CPU time"),
    ),
    (
        "cpu_rt_runtime",
        NoEffect("containers have no real-time CPU time"),
    ),
    (
        "cpuset",
        Restricts {
            except: &[],
            instead: "containers use all cores, up to the limit in cpus",
        },
    ),
    (
        "blkio_config",
        Restricts {
            except: &[],
            instead: "the speed of disks is not limited",
        },
    ),
    (
        "device_cgroup_rules",
        NoEffect("containers may open only what devices: names"),
    ),
    (
        "oom_kill_disable",
        NoEffect("a container that exceeds its memory limit is stopped"),
    ),
    (
        "storage_opt",
        Restricts {
            except: &[],
            instead: "the size of a container's own files is not limited",
        },
    ),
    ("uts", NoEffect("each container has its own host name")),
    ("annotations", NoEffect("use labels")),
    ("scale", Read),
    (
        "container_name",
        NoEffect(
            "tasks have names of their own; other services reach this one by the name of the service",
        ),
    ),
    ("platform", Read),
    ("pull_policy", Read),
    (
        "pull_refresh_after",
        NoEffect("an image is resolved once for all nodes, and pulled where it is missing"),
    ),
    ("profiles", Harmless),
    ("gpus", Read),
    (
        "runtime",
        Unsupported("muster uses the engine's default runtime; set that one, and remove the key"),
    ),
    (
        "use_api_socket",
        Unsupported("mount the engine's socket with volumes instead"),
    ),
    (
        "provider",
        Unsupported("muster runs containers only; run the provider yourself"),
    ),
    (
        "volumes_from",
        Unsupported("name the volumes in both services instead"),
    ),
    (
        "pre_start",
        Unsupported("muster has no hooks; run the command in the image's entrypoint"),
    ),
    (
        "post_start",
        Unsupported("muster has no hooks; run the command in the image's entrypoint"),
    ),
    (
        "pre_stop",
        Unsupported("muster has no hooks; handle the stop signal in the application"),
    ),
    ("attach", Harmless),
    ("develop", Harmless),
    (
        "models",
        Unsupported("muster runs no AI models; run the model as a service, and remove the key"),
    ),
    ("build", Read),
    ("deploy", Read),
];
