//! The keys of Compose files, and the effect of each in Muster.

mod service;

use super::fields::{
    KeySupport::{Harmless, NoEffect, Read, Restricts, Unsupported},
    Keys,
};
pub(super) use service::SERVICE;

pub(super) const ROOT: Keys = &[
    ("version", Harmless),
    ("name", Read),
    ("services", Read),
    ("networks", Read),
    ("volumes", Read),
    ("secrets", Read),
    ("configs", Read),
    ("x-muster", Read),
    (
        "models",
        Unsupported("muster runs no AI models; run the model as a service, and remove the key"),
    ),
];

pub(super) const ROOT_MUSTER: Keys = &[
    ("context", Read),
    ("on_failure", Read),
    ("spread", Read),
    ("standby", Read),
];

pub(super) const STANDBY: Keys = &[
    ("max_loss", Read),
    ("every", Read),
    ("after", Read),
    ("max_pause", Read),
];

pub(super) const SERVICE_MUSTER: Keys = &[
    ("routes", Read),
    ("canary", Read),
    ("schedule", Read),
    ("before_update", Read),
    ("may_stop", Read),
    ("spread", Read),
    ("ready", Read),
    ("primary", Read),
    ("max_unavailable", Read),
];

pub(super) const TRAFFIC_CHECK: Keys = &[
    ("cmd", Read),
    ("http", Read),
    ("tcp", Read),
    ("interval", Read),
    ("timeout", Read),
    ("retries", Read),
];

pub(super) const SCHEDULE: Keys = &[
    ("cron", Read),
    ("time_zone", Read),
    ("overlap", Read),
    ("timeout", Read),
    ("catch_up", Read),
];

pub(super) const BEFORE_UPDATE: Keys = &[("command", Read), ("timeout", Read)];

pub(super) const ROUTE: Keys = &[
    ("host", Read),
    ("path", Read),
    ("port", Read),
    ("protocol", Read),
    ("strip_path", Read),
    ("redirect", Read),
    ("tls", Read),
    ("basic_auth", Read),
    ("allow", Read),
    ("sticky", Read),
    ("compress", Read),
    ("hsts", Read),
    ("request_headers", Read),
    ("response_headers", Read),
    ("forward_auth", Read),
    ("auth_headers", Read),
    ("redirect_paths", Read),
    ("rewrites", Read),
    ("error_page", Read),
    ("max_body", Read),
    ("timeout", Read),
];

pub(super) const CANARY: Keys = &[
    ("replicas", Read),
    ("weight", Read),
    ("max_errors", Read),
    ("max_slowdown", Read),
    ("duration", Read),
];

pub(super) const HEALTHCHECK: Keys = &[
    ("test", Read),
    ("interval", Read),
    ("timeout", Read),
    ("retries", Read),
    ("start_period", Read),
    (
        "start_interval",
        NoEffect("a new task is checked at least every 0.5 s until it passes"),
    ),
    ("disable", Read),
];

pub(super) const PORT: Keys = &[
    ("target", Read),
    ("published", Read),
    ("protocol", Read),
    ("mode", Read),
    ("host_ip", Read),
    ("name", Harmless),
    ("app_protocol", Harmless),
];

pub(super) const MOUNT: Keys = &[
    ("type", Read),
    ("source", Read),
    ("target", Read),
    ("read_only", Read),
    ("consistency", Harmless),
    ("volume", Read),
    ("bind", Read),
    ("tmpfs", Read),
    ("image", Read),
    ("x-muster", Read),
];

pub(super) const MOUNT_VOLUME: Keys = &[
    ("nocopy", Read),
    (
        "subpath",
        Unsupported("muster mounts whole volumes only; move the files to a volume of their own"),
    ),
    ("labels", Read),
];

pub(super) const MOUNT_BIND: Keys = &[
    ("propagation", Read),
    ("create_host_path", Read),
    (
        "recursive",
        Restricts {
            except: &["enabled", "writable"],
            instead: "file systems below the directory are mounted, too",
        },
    ),
    (
        "selinux",
        NoEffect("the labels of the files stay as they are; change them on the node"),
    ),
];

pub(super) const MOUNT_TMPFS: Keys = &[("size", Read), ("mode", Read)];

pub(super) const SERVICE_NETWORK: Keys = &[
    ("aliases", Read),
    (
        "driver_opts",
        NoEffect("a network has the same options for all services"),
    ),
    ("ipv4_address", Read),
    ("ipv6_address", Read),
    ("link_local_ips", Read),
    ("mac_address", Read),
    ("interface_name", Read),
    (
        "priority",
        NoEffect("the networks are joined in order of their names"),
    ),
    (
        "gw_priority",
        NoEffect("the first network in order of the names is the way out"),
    ),
];

pub(super) const FILE_MOUNT: Keys = &[
    ("source", Read),
    ("target", Read),
    ("uid", Read),
    ("gid", Read),
    ("mode", Read),
];

pub(super) const DEPENDENCY: Keys = &[
    ("condition", Read),
    ("required", Harmless),
    (
        "restart",
        NoEffect("this service keeps running while the other one is updated"),
    ),
];

pub(super) const LOGGING: Keys = &[("driver", Read), ("options", Read)];

pub(super) const ULIMIT: Keys = &[("soft", Read), ("hard", Read)];

pub(super) const DEPLOY: Keys = &[
    ("mode", Read),
    ("replicas", Read),
    ("endpoint_mode", Read),
    ("labels", Read),
    ("placement", Read),
    ("resources", Read),
    ("restart_policy", Read),
    ("update_config", Read),
    ("rollback_config", Read),
];

pub(super) const PLACEMENT: Keys = &[
    ("constraints", Read),
    ("preferences", Read),
    ("max_replicas_per_node", Read),
];

pub(super) const PREFERENCE: Keys = &[("spread", Read)];

pub(super) const RESOURCES: Keys = &[("limits", Read), ("reservations", Read)];

pub(super) const LIMITS: Keys = &[("cpus", Read), ("memory", Read), ("pids", Read)];

pub(super) const RESERVATIONS: Keys = &[
    ("cpus", Read),
    ("memory", Read),
    ("generic_resources", Read),
    ("devices", Read),
];

pub(super) const RESTART_POLICY: Keys = &[
    ("condition", Read),
    ("delay", Read),
    ("max_attempts", Read),
    ("window", Read),
];

pub(super) const UPDATE_CONFIG: Keys = &[
    ("parallelism", Read),
    ("delay", Read),
    ("failure_action", Read),
    ("monitor", Read),
    ("max_failure_ratio", Read),
    ("order", Read),
];

pub(super) const NETWORK: Keys = &[
    ("name", Read),
    ("driver", Read),
    ("driver_opts", Read),
    ("attachable", Read),
    ("internal", Read),
    ("labels", Read),
    ("external", Read),
    ("ipam", Read),
    ("enable_ipv4", Harmless),
    (
        "enable_ipv6",
        NoEffect(
            "tasks have IPv4 only, and see the IPv6 clients of published ports at addresses in 240.0.0.0/5",
        ),
    ),
];

pub(super) const IPAM: Keys = &[
    ("driver", Harmless),
    ("config", Read),
    ("options", NoEffect("the managers allocate all addresses")),
];

pub(super) const IPAM_CONFIG: Keys = &[
    ("subnet", Read),
    ("gateway", Read),
    ("ip_range", Read),
    ("aux_addresses", Read),
];

pub(super) const VOLUME: Keys = &[
    ("name", Read),
    ("driver", Read),
    ("driver_opts", Read),
    ("labels", Read),
    ("external", Read),
    ("x-muster", Read),
];

pub(super) const VOLUME_MUSTER: Keys = &[("scope", Read), ("backup", Read), ("standby", Read)];

pub(super) const BACKUP: Keys = &[
    ("store", Read),
    ("schedule", Read),
    ("time_zone", Read),
    ("keep", Read),
    ("method", Read),
    ("command", Read),
    ("restore_command", Read),
    ("service", Read),
    ("verify", Read),
];

pub(super) const BACKUP_VERIFY: Keys = &[("schedule", Read), ("command", Read)];

pub(super) const BACKUP_KEEP: Keys = &[
    ("last", Read),
    ("hourly", Read),
    ("daily", Read),
    ("weekly", Read),
    ("monthly", Read),
    ("yearly", Read),
];

pub(super) const FILE: Keys = &[
    ("file", Read),
    ("name", Read),
    ("labels", Read),
    ("external", Read),
    ("template_driver", Read),
    ("environment", Read),
    ("content", Read),
    (
        "driver",
        Unsupported("muster has no plugins for secrets; give the content with file or environment"),
    ),
    (
        "driver_opts",
        Unsupported("muster has no plugins for secrets; give the content with file or environment"),
    ),
];
