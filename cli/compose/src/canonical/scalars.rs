//! Gives single values the meaning that they have in Docker Compose. Only its dialect has this step.
//!
//! A setting is rewritten into the notation that the readers of [`crate::read`] know, so `scale: 0x10` becomes 16.
//! Those readers accept some notations that Docker Compose rejects, and these get a warning. A value that reaches the
//! container, such as one of `environment`, always stays as written. No message repeats a value, because it may be a
//! password.

use muster_types::parse;

use crate::{
    finding::Findings,
    yaml::{
        Node, Scalar, Value,
        typed::{self, TypedScalar},
    },
};

/// The values that a key takes.
#[derive(Clone, Copy, Debug)]
enum ValueType {
    /// Any scalar, which stays as written.
    Verbatim,
    /// The same, except that Docker Compose rejects a boolean.
    StringOrNumber,
    String,
    Boolean,
    Number,
    Size,
    Duration,
}

/// The keys of each type, after the paths of the mappings that have them. `*` stands for every entry of a mapping or a
/// list.
const TYPED_KEYS: &[(ValueType, &[&str], &[&str])] = &[
    (
        ValueType::Verbatim,
        &["services.*"],
        &[
            "annotations.*",
            "build.args.*",
            "build.labels.*",
            "deploy.labels.*",
            "environment.*",
            "labels.*",
            "sysctls.*",
        ],
    ),
    (ValueType::Verbatim, TOP_LEVEL_OBJECTS, &["labels.*"]),
    (
        ValueType::StringOrNumber,
        &["services.*"],
        &["group_add.*", "logging.options.*"],
    ),
    (
        ValueType::StringOrNumber,
        TOP_LEVEL_OBJECTS,
        &["driver_opts.*"],
    ),
    (
        ValueType::String,
        &["services.*"],
        &[
            "command",
            "command.*",
            "container_name",
            "entrypoint",
            "entrypoint.*",
            "healthcheck.test.*",
            "hostname",
            "image",
            "user",
            "working_dir",
        ],
    ),
    (
        ValueType::Boolean,
        &["services.*"],
        &[
            "depends_on.*.required",
            "env_file.*.required",
            "healthcheck.disable",
            "init",
            "privileged",
            "read_only",
            "stdin_open",
            "tty",
            "volumes.*.read_only",
            "volumes.*.volume.nocopy",
        ],
    ),
    (
        ValueType::Boolean,
        TOP_LEVEL_OBJECTS,
        &["attachable", "external", "internal"],
    ),
    (
        ValueType::Number,
        &["services.*"],
        &[
            "cpu_period",
            "cpu_quota",
            "cpus",
            "healthcheck.retries",
            "oom_score_adj",
            "pids_limit",
            "ports.*.published",
            "ports.*.target",
            "scale",
            "ulimits.*",
            "ulimits.*.*",
        ],
    ),
    (
        ValueType::Number,
        &["services.*.deploy"],
        &[
            "*.max_attempts",
            "*.max_failure_ratio",
            "*.max_replicas_per_node",
            "*.parallelism",
            "replicas",
            "resources.*.cpus",
            "resources.*.pids",
        ],
    ),
    (
        ValueType::Size,
        &["services.*"],
        &[
            "deploy.resources.*.memory",
            "mem_limit",
            "mem_reservation",
            "shm_size",
            "volumes.*.tmpfs.size",
        ],
    ),
    (ValueType::Duration, &["services.*"], &["stop_grace_period"]),
    (
        ValueType::Duration,
        &["services.*.healthcheck"],
        &["interval", "start_interval", "start_period", "timeout"],
    ),
    (
        ValueType::Duration,
        &[
            "services.*.deploy.restart_policy",
            "services.*.deploy.rollback_config",
            "services.*.deploy.update_config",
        ],
        &["delay", "monitor", "window"],
    ),
];

const TOP_LEVEL_OBJECTS: &[&str] = &["configs.*", "networks.*", "secrets.*", "volumes.*"];

const MILLISECONDS_PER_WEEK: f64 = 604_800_000.0;

/// Rewrites the values of a whole file.
pub(super) fn all(root: &mut Node, findings: &mut Findings) {
    for (value_type, parents, keys) in TYPED_KEYS {
        for parent in *parents {
            for key in *keys {
                let steps: Vec<&str> = parent.split('.').chain(key.split('.')).collect();
                rewrite_below(root, &steps, "", *value_type, findings);
            }
        }
    }
}

/// Follows `steps` from the node at `path`, and rewrites the values at their end.
fn rewrite_below(
    node: &mut Node,
    steps: &[&str],
    path: &str,
    value_type: ValueType,
    findings: &mut Findings,
) {
    match (&mut node.value, steps) {
        (Value::Text(scalar), []) => {
            if let Some(warning) = rewrite(scalar, value_type) {
                findings.warning(node.at, path.trim_start_matches('.'), warning);
            }
        }
        (Value::Map(map), [step, rest @ ..]) => {
            for (key, child) in map.iter_mut() {
                if *step == "*" || key == step {
                    rewrite_below(child, rest, &format!("{path}.{key}"), value_type, findings);
                }
            }
        }
        (Value::List(list), ["*", rest @ ..]) => {
            for child in list {
                rewrite_below(child, rest, path, value_type, findings);
            }
        }
        (Value::Null | Value::Text(_) | Value::List(_) | Value::Map(_), _) => {}
    }
}

/// Rewrites a value, and returns a warning about it.
fn rewrite(scalar: &mut Scalar, value_type: ValueType) -> Option<String> {
    // The value of a variable is always a string.
    let typed = if scalar.is_plain && !scalar.is_replaced {
        TypedScalar::of(&scalar.text)
    } else {
        TypedScalar::String
    };
    match value_type {
        ValueType::StringOrNumber if matches!(typed, TypedScalar::Boolean(_)) => {
            Some(rejected_by_compose("put it in quotes"))
        }
        ValueType::Verbatim | ValueType::StringOrNumber => verbatim(scalar, typed),
        ValueType::String => {
            (typed != TypedScalar::String).then(|| rejected_by_compose("put it in quotes"))
        }
        ValueType::Boolean => boolean(scalar),
        ValueType::Number => {
            number(&mut scalar.text, typed);
            None
        }
        ValueType::Size => size(&mut scalar.text, typed),
        ValueType::Duration => duration(&mut scalar.text, typed),
    }
}

fn rejected_by_compose(next_step: &str) -> String {
    format!("muster accepts this value, but `docker compose` rejects it; {next_step}")
}

fn verbatim(scalar: &mut Scalar, typed: TypedScalar) -> Option<String> {
    scalar.is_plain = false;
    let is_rewritten = match typed {
        TypedScalar::NotFinite => return Some(rejected_by_compose("put it in quotes")),
        TypedScalar::String => false,
        TypedScalar::Timestamp => true,
        TypedScalar::Boolean(value) => value.to_string() != scalar.text,
        TypedScalar::Integer(_) | TypedScalar::Float(_) => typed::is_rewritten_number(&scalar.text),
    };
    let text = "the value stays as written, but `docker compose` reads a number, a boolean or a date there, and \
                changes its notation; put it in quotes";
    is_rewritten.then(|| text.to_owned())
}

fn boolean(scalar: &mut Scalar) -> Option<String> {
    let value = match scalar.text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => true,
        "false" | "no" | "n" | "off" => false,
        other => {
            let is_accepted = parse::truth(other).is_ok();
            return is_accepted.then(|| rejected_by_compose("write true or false"));
        }
    };
    scalar.text = value.to_string();
    scalar.is_plain = true;
    None
}

fn number(text: &mut String, typed: TypedScalar) {
    match typed {
        TypedScalar::Integer(number) => *text = number.to_string(),
        TypedScalar::Float(number) => *text = number.to_string(),
        TypedScalar::String => remove_plus_sign(text),
        TypedScalar::Boolean(_) | TypedScalar::NotFinite | TypedScalar::Timestamp => {}
    }
}

fn remove_plus_sign(text: &mut String) {
    if matches!(text.as_bytes(), [b'+', b'0'..=b'9' | b'.', ..]) {
        text.remove(0);
    }
}

fn size(text: &mut String, typed: TypedScalar) -> Option<String> {
    number(text, typed);
    if let TypedScalar::Float(_) = typed {
        let warning =
            "muster applies this size, but `docker compose` ignores it; write it like 512m";
        return Some(warning.to_owned());
    }
    let is_accepted = parse::memory(text).is_ok();
    match compose_bytes(text) {
        Some(bytes) if !is_accepted => *text = bytes.to_string(),
        None if is_accepted => return Some(rejected_by_compose("write it like 512m")),
        Some(_) | None => {}
    }
    None
}

/// Parses a size like Docker Compose, which also accepts `.5g` and `1e3k`.
fn compose_bytes(text: &str) -> Option<f64> {
    let end = text.rfind(|c: char| c.is_ascii_digit() || c == '.' || c == ' ')? + 1;
    let (amount, unit) = text.split_at(end);
    let amount = typed::float(amount.strip_suffix(' ').unwrap_or(amount))?;
    let exponent = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 1,
        "m" | "mb" | "mib" => 2,
        "g" | "gb" | "gib" => 3,
        "t" | "tb" | "tib" => 4,
        _ => return None,
    };
    (amount >= 0.0).then(|| (amount * 1024_f64.powi(exponent)).trunc())
}

fn duration(text: &mut String, typed: TypedScalar) -> Option<String> {
    remove_plus_sign(text);
    *text = text.split_inclusive('w').map(without_weeks).collect();
    let is_rejected =
        typed != TypedScalar::String || text.contains(|c: char| c == ' ' || c.is_ascii_uppercase());
    (is_rejected && parse::duration(text).is_ok())
        .then(|| rejected_by_compose("write it like 1m30s"))
}

/// Converts the weeks at the end of a part of a duration to milliseconds.
fn without_weeks(part: &str) -> String {
    let Some(amounts) = part.strip_suffix('w') else {
        return part.to_owned();
    };
    let before = amounts.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    match typed::float(&amounts[before.len()..]) {
        Some(weeks) => format!("{before}{}ms", (weeks * MILLISECONDS_PER_WEEK).round()),
        None => part.to_owned(),
    }
}
