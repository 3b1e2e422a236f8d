//! Maps docker's commands and flags to muster's. The tests check that every equivalent exists, and
//! that every docker command and every flag of its Swarm commands has an entry.

use Equivalent::{Command, Flag, Missing};

/// The equivalent in muster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Equivalent {
    /// A command without `muster`, possibly with a flag.
    Command(&'static str),
    /// A flag of the same command, without its dashes. It also stands for `NAME-add` of `service
    /// update`.
    Flag(&'static str),
    /// No equivalent exists yet. The message says so and suggests an alternative.
    Missing(&'static str),
}

const ENGINE: Equivalent = Missing(
    "containers belong to services; use `muster service ps SERVICE`, `logs` and `update`, or \
     `muster exec` for a command in a container",
);
const IMAGES: Equivalent =
    Missing("use docker for this; `muster image push IMAGE` sends an image to the cluster");
const ADVERTISED: Equivalent = Missing(
    "networks use the advertised address of each node; set that one with `--advertise-addr`",
);
const ONE_SUBNET: Equivalent = Missing("a network has one IPv4 subnet; leave it out");
const PROJECTS: Equivalent = Missing(
    "muster has Compose's up, down, ps, logs, exec, run, restart, stop, start and cp, and `muster stack` has \
     the others",
);
const GRACE_PERIOD: Equivalent = Missing(
    "a replaced task gets its stop_grace_period; set that in the Compose file, or run `muster stop -t N` first",
);
const BY_ITSELF: Equivalent = Missing("muster does that by itself; leave it out");
const NOT_YET: Equivalent = Missing("muster has no equivalent yet; leave it out");

/// Docker's flags without their dashes, and their equivalents.
type Flags = &'static [(&'static str, Equivalent)];

/// Docker's commands without `docker`. The longest match counts.
pub(super) const COMMANDS: &[(&str, Equivalent)] = &[
    ("attach", ENGINE),
    ("bake", IMAGES),
    ("build", IMAGES),
    ("builder", IMAGES),
    ("buildx", IMAGES),
    ("checkpoint", ENGINE),
    ("cluster status", Command("status")),
    ("commit", IMAGES),
    ("compose", PROJECTS),
    ("compose build", Command("up")),
    ("compose kill", Command("stop")),
    ("compose ls", Command("stack ls")),
    ("compose pull", Command("up --pull always")),
    ("compose rm", Command("down")),
    ("container", ENGINE),
    ("container cp", Command("cp")),
    ("container exec", Command("exec")),
    ("container stats", Command("stats")),
    ("create", Command("service create")),
    ("diff", ENGINE),
    ("export", Command("cp")),
    ("history", IMAGES),
    ("image build", IMAGES),
    ("image history", IMAGES),
    ("image import", IMAGES),
    ("image inspect", IMAGES),
    ("image save", IMAGES),
    ("image tag", IMAGES),
    ("images", Command("image ls")),
    (
        "inspect",
        Missing("use `muster service inspect SERVICE` or `muster node inspect`"),
    ),
    ("kill", ENGINE),
    ("load", Command("image load")),
    ("login", Command("registry login")),
    ("logout", Command("registry logout")),
    ("manifest", IMAGES),
    ("node status", Command("status")),
    ("pause", ENGINE),
    ("plugin", ENGINE),
    ("port", Command("service ls")),
    ("pull", Command("image pull")),
    ("push", Command("image push")),
    ("rename", ENGINE),
    (
        "rm",
        Missing("use `muster service rm SERVICE` or `muster node rm NODE`"),
    ),
    ("rmi", Command("image rm")),
    ("save", IMAGES),
    ("scale", Command("service scale")),
    ("search", IMAGES),
    ("service status", Command("status")),
    ("service start", Command("start")),
    ("service stop", Command("stop")),
    ("stack restart", Missing("use `muster restart -p STACK`")),
    ("stack start", Missing("use `muster start -p STACK`")),
    ("stack stop", Missing("use `muster stop -p STACK`")),
    ("stack status", Command("status")),
    (
        "stack up",
        Missing(
            "use `muster up` for a project of Docker Compose, or `muster stack deploy` for a stack of Swarm",
        ),
    ),
    (
        "swarm",
        Missing(
            "use `muster init`, `muster join`, `muster join-token`, `muster ca` and \
             `muster cluster update`",
        ),
    ),
    ("swarm ca", Command("ca")),
    ("swarm init", Command("init")),
    ("swarm join", Command("join")),
    ("swarm join-token", Command("join-token")),
    ("swarm leave", Command("leave")),
    ("swarm unlock", Command("unlock")),
    ("swarm unlock-key", Command("unlock-key")),
    ("swarm update", Command("cluster update")),
    ("system", Command("info")),
    ("system df", Command("image ls")),
    ("system events", Command("events")),
    ("system prune", Command("image prune")),
    ("tag", IMAGES),
    (
        "top",
        Missing("use `muster exec SERVICE ps`, or `muster stats`"),
    ),
    ("unpause", ENGINE),
    ("update", Command("service update")),
    ("wait", ENGINE),
];

/// Commands of muster, and docker's flags for them without dashes. A single letter is a short flag.
/// A flag that ends in `-add` or `-rm` is also looked up without that suffix.
pub(super) const FLAGS: &[(&[&str], Flags)] = &[
    (&["service create", "service update"], SERVICE),
    (&["service create", "service update"], RUN),
    (
        &["service update"],
        &[("add-host", Flag("host-add")), ("env-file", Flag("env"))],
    ),
    (&["service ps", "node ps"], &[("no-resolve", NOT_YET)]),
    (
        &["service logs"],
        &[("details", NOT_YET), ("no-resolve", NOT_YET)],
    ),
    (
        &["init"],
        &[
            ("availability", Command("node update --availability")),
            ("cert-expiry", Command("cluster update --cert-expiry")),
            ("data-path-addr", ADVERTISED),
            ("data-path-port", NOT_YET),
            (
                "default-addr-pool",
                Command("cluster update --address-pool"),
            ),
            (
                "default-addr-pool-mask-length",
                Command("cluster update --address-pool-mask-length"),
            ),
            (
                "dispatcher-heartbeat",
                Command("cluster update --heartbeat"),
            ),
            ("external-ca", NOT_YET),
            (
                "force-new-cluster",
                Missing(
                    "see *Lose quorum* in the runbook for a cluster that has lost most of its \
                     managers for good",
                ),
            ),
            ("listen-addr", Command("daemon --listen-addr")),
            ("max-snapshots", BY_ITSELF),
            ("snapshot-interval", BY_ITSELF),
            (
                "task-history-limit",
                Command("cluster update --task-history-limit"),
            ),
        ],
    ),
    (
        &["join"],
        &[
            ("data-path-addr", ADVERTISED),
            ("listen-addr", Command("daemon --listen-addr")),
        ],
    ),
    (
        &["cluster update"],
        &[
            ("default-addr-pool", Flag("address-pool")),
            (
                "default-addr-pool-mask-length",
                Flag("address-pool-mask-length"),
            ),
            ("external-ca", NOT_YET),
            ("max-snapshots", BY_ITSELF),
            ("snapshot-interval", BY_ITSELF),
        ],
    ),
    (&["down"], &[("rmi", Command("image prune"))]),
    (&["stack ps"], &[("no-resolve", NOT_YET)]),
    (&["up"], COMPOSE_UP),
    (&["run"], COMPOSE_RUN),
    (&["stack rm"], &[("detach", NOT_YET)]),
    (
        &["stack config"],
        &[(
            "skip-interpolation",
            Missing("variables are always replaced; leave it out"),
        )],
    ),
    (&["network create"], NETWORK),
    (
        &["network connect"],
        &[
            ("driver-opt", NOT_YET),
            ("gw-priority", BY_ITSELF),
            (
                "ip",
                Missing(
                    "managers choose the addresses; use `--alias` to give the container a name",
                ),
            ),
            ("ip6", ONE_SUBNET),
            ("link", Flag("alias")),
            ("link-local-ip", NOT_YET),
        ],
    ),
    (
        &["network disconnect"],
        &[("f", BY_ITSELF), ("force", BY_ITSELF)],
    ),
    (&["secret create"], &[("d", NOT_YET), ("driver", NOT_YET)]),
    (
        &["network inspect"],
        &[("v", BY_ITSELF), ("verbose", BY_ITSELF)],
    ),
    (
        &["ca"],
        &[
            ("ca-cert", NOT_YET),
            ("ca-key", NOT_YET),
            ("cert-expiry", Command("cluster update --cert-expiry")),
            ("d", Command("ca rotate --detach")),
            ("detach", Command("ca rotate --detach")),
            ("external-ca", NOT_YET),
            ("q", NOT_YET),
            ("quiet", NOT_YET),
            ("rotate", Command("ca rotate")),
        ],
    ),
];

const NO_LOGS: Equivalent = Missing(
    "`muster up` follows no logs and returns once the services run; leave it out, and run `muster logs -f` afterwards",
);
const NO_EXIT_CODE: Equivalent = Missing(
    "`muster up` returns once the services run; `muster run SERVICE` waits for a command and returns its exit code",
);
const RENEWED_VOLUMES: Equivalent = Missing(
    "`muster up` deletes no data; remove the service, and then its volumes with `muster volume rm VOLUME`",
);
const NO_WATCH: Equivalent =
    Missing("run `muster up` again after a change; it sends the files that differ");
const NO_PROMPT: Equivalent =
    Missing("a change that needs consent names the flag that gives it; leave this one out");
const BUILD_OUTPUT: Equivalent =
    Missing("the builder writes to the standard error; leave it out, or redirect that");
const OF_SERVICE: Equivalent = Missing(
    "a run has the settings of its service; define a service with this one in the Compose file, such as in a profile",
);
const NO_TRAFFIC: Equivalent = Missing(
    "a run gets no traffic; leave it out, and reach its task with `muster port-forward SERVICE PORT`",
);

/// Flags of `docker compose up`.
const COMPOSE_UP: Flags = &[
    ("abort-on-container-exit", NO_EXIT_CODE),
    ("abort-on-container-failure", NO_EXIT_CODE),
    ("attach", NO_LOGS),
    ("attach-dependencies", NO_LOGS),
    ("exit-code-from", NO_EXIT_CODE),
    ("menu", NO_LOGS),
    ("no-attach", NO_LOGS),
    ("no-color", NO_LOGS),
    ("no-log-prefix", NO_LOGS),
    ("quiet-build", BUILD_OUTPUT),
    ("renew-anon-volumes", RENEWED_VOLUMES),
    ("t", GRACE_PERIOD),
    ("timeout", GRACE_PERIOD),
    ("timestamps", NO_LOGS),
    ("V", RENEWED_VOLUMES),
    ("w", NO_WATCH),
    ("watch", NO_WATCH),
    ("y", NO_PROMPT),
    ("yes", NO_PROMPT),
];

/// Flags of `docker compose run`.
const COMPOSE_RUN: Flags = &[
    ("cap-add", OF_SERVICE),
    ("cap-drop", OF_SERVICE),
    ("l", OF_SERVICE),
    ("label", OF_SERVICE),
    (
        "name",
        Missing("muster names each run, and --detach prints that name; leave it out"),
    ),
    ("P", NO_TRAFFIC),
    ("publish", NO_TRAFFIC),
    ("quiet-build", BUILD_OUTPUT),
    ("service-ports", NO_TRAFFIC),
    ("use-aliases", NO_TRAFFIC),
    ("v", OF_SERVICE),
    ("volume", OF_SERVICE),
];

/// Flags of `docker network create`.
const NETWORK: Flags = &[
    ("aux-address", Flag("ip-range")),
    ("config-from", NOT_YET),
    ("config-only", NOT_YET),
    (
        "ingress",
        Missing("published ports are open on every node without a network for them; leave it out"),
    ),
    ("ipam-driver", BY_ITSELF),
    ("ipam-opt", BY_ITSELF),
    ("ipv4", BY_ITSELF),
    ("ipv6", ONE_SUBNET),
];

/// Flags of `docker service create` and `docker service update`.
const SERVICE: Flags = &[
    ("credential-spec", NOT_YET),
    ("health-start-interval", NOT_YET),
    ("isolation", NOT_YET),
    ("memory-swap", NOT_YET),
    ("memory-swappiness", NOT_YET),
    (
        "no-resolve-image",
        Missing("muster uses an image as named if its registry does not respond; leave it out"),
    ),
];

/// Flags of `docker run`, which has other names for some properties of services.
const RUN: Flags = &[
    ("cpu-shares", NOT_YET),
    ("cpus", Flag("limit-cpu")),
    ("dns-opt", Flag("dns-option")),
    ("expose", Flag("publish")),
    ("i", NOT_YET),
    ("interactive", NOT_YET),
    (
        "ip",
        Missing(
            "managers choose the addresses of tasks; services of one network reach each other by \
             name",
        ),
    ),
    (
        "link",
        Missing(
            "services of one network reach each other by name; create it with `muster network create NAME`",
        ),
    ),
    ("m", Flag("limit-memory")),
    ("memory", Flag("limit-memory")),
    ("memory-reservation", Flag("reserve-memory")),
    ("net", Flag("network")),
    (
        "network-alias",
        Missing("write the alias with its network, like `name=app,alias=db`"),
    ),
    ("P", Flag("publish")),
    ("pids-limit", Flag("limit-pids")),
    ("platform", Flag("constraint")),
    ("publish-all", Flag("publish")),
    ("pull", BY_ITSELF),
    ("restart", Flag("restart-condition")),
    ("rm", BY_ITSELF),
    ("shm-size", NOT_YET),
    ("stop-timeout", Flag("stop-grace-period")),
    ("tmpfs", Flag("mount")),
    ("v", Flag("mount")),
    ("volume", Flag("mount")),
];

/// Looks up the docker command that these words begin with.
pub(super) fn command(words: &[&str]) -> Option<Equivalent> {
    let lengths = (1..=words.len().min(2)).rev();
    let find = |length: usize| {
        let typed = words[..length].join(" ");
        COMMANDS
            .iter()
            .find(|(docker, _)| *docker == typed)
            .map(|(_, here)| *here)
    };
    lengths.into_iter().find_map(find)
}

/// Looks up a flag of docker's, without its dashes, for the muster command at `path`.
pub(super) fn flag(path: &[String], flag: &str) -> Option<Equivalent> {
    let base = flag
        .strip_suffix("-add")
        .or_else(|| flag.strip_suffix("-rm"))
        .unwrap_or(flag);
    let path = path.join(" ");
    let of_command = FLAGS
        .iter()
        .filter(|(commands, _)| commands.contains(&path.as_str()));
    let known: Vec<(&str, Equivalent)> = of_command
        .flat_map(|(_, flags)| flags.iter().copied())
        .collect();
    [flag, base].iter().find_map(|wanted| {
        known
            .iter()
            .find(|(docker, _)| docker == wanted)
            .map(|(_, here)| *here)
    })
}

#[cfg(test)]
mod tests;
