//! Placement constraints and preferences in Swarm's notation.

use std::net::IpAddr;

use super::{ParseError, QuotedInput, is_ascii_or_alphanumeric};
use crate::placement::{Comparison, Constraint, NodeField, SpreadOver};

const WHAT: &str = "constraint";
/// Notation for an empty value. A missing value may come from an unset shell variable.
const EMPTY: &str = "''";

const FIELDS: &str = "node.id, node.hostname, node.ip, node.role, node.platform.os, \
                      node.platform.arch, node.labels.KEY and engine.labels.KEY";
const ACCEPTED: &str = "write it like node.labels.zone==a or node.hostname!=db1";

/// Swarm's maximum length of a label's key.
const LABEL_BYTES_MAX: usize = 253;

/// Parses a constraint as users type it: `node.labels.zone==a` or `node.role != manager`. Removes
/// quotes around the value. `''` is an empty value.
pub fn constraint(text: &str) -> Result<Constraint, ParseError> {
    read_constraint(text, |value| match without_quotes(value) {
        Some(inner) => Ok(inner.trim()),
        None if value.starts_with(['"', '\'']) => Err("the quote before its value is not closed"),
        None if is_between_symbols(value) => {
            Err("its value is between symbols outside ASCII, and is not in ' or \" quotes")
        }
        None if names_another(value) => {
            Err("it holds a second constraint, which needs a flag or an entry of its own")
        }
        None => Ok(value),
    })
}

/// Such a value, like `“b”`, would match no node if the symbols were meant as quotes.
fn is_between_symbols(value: &str) -> bool {
    let mut characters = value.chars();
    [characters.next(), characters.next_back()]
        .into_iter()
        .all(|end| end.is_some_and(|end| !is_ascii_or_alphanumeric(end)))
}

/// Parses a constraint as it is sent and displayed. Quotes around the value are part of it, because
/// a stored constraint can have a value with quotes, and must be read back unchanged.
pub fn sent_constraint(text: &str) -> Result<Constraint, ParseError> {
    read_constraint(text, |value| Ok(if value == EMPTY { "" } else { value }))
}

/// Returns the value inside matching quotes, or `None` if there are none.
#[must_use]
pub fn without_quotes(value: &str) -> Option<&str> {
    let quote = value.chars().next().filter(|c| matches!(c, '"' | '\''))?;
    value[1..].strip_suffix(quote)
}

fn read_constraint(
    text: &str,
    unquoted: impl Fn(&str) -> Result<&str, &'static str>,
) -> Result<Constraint, ParseError> {
    let reject = |wrong: String| ParseError::new(WHAT, text, wrong, ACCEPTED);
    let (at, comparison) =
        first_sign(text).ok_or_else(|| reject("it has neither == nor !=".to_owned()))?;
    let field = text[..at].trim();
    let value = text[at + 2..].trim();
    let field = read_field(field).map_err(reject)?;
    if value.is_empty() {
        let wrong = "it has no value to compare with";
        return Err(ParseError::new(
            WHAT,
            text,
            wrong,
            format!("write {EMPTY} for a label without a value"),
        ));
    }
    let value = unquoted(value).map_err(|wrong| reject(wrong.to_owned()))?;
    if value.chars().any(char::is_control) {
        return Err(reject("its value has control characters".to_owned()));
    }
    let known = match field {
        NodeField::Role => ["worker", "manager"]
            .iter()
            .any(|role| role.eq_ignore_ascii_case(value)),
        NodeField::Ip => is_network(value),
        NodeField::Id
        | NodeField::Hostname
        | NodeField::PlatformOs
        | NodeField::PlatformArch
        | NodeField::Label(_)
        | NodeField::EngineLabel(_) => true,
    };
    if !known {
        return Err(reject(format!("{field} cannot be {}", QuotedInput(value))));
    }
    Ok(Constraint {
        field,
        comparison,
        value: value.to_owned(),
    })
}

fn first_sign(text: &str) -> Option<(usize, Comparison)> {
    let signs = [("==", Comparison::Equal), ("!=", Comparison::NotEqual)];
    signs
        .iter()
        .filter_map(|(sign, comparison)| Some((text.find(sign)?, *comparison)))
        .min_by_key(|sign| sign.0)
}

/// Returns whether the value continues with a second constraint: `a, node.role==manager` or
/// `a && node.role==manager`.
fn names_another(value: &str) -> bool {
    let before = first_sign(value).map(|(at, _)| value[..at].trim_end());
    let last = before.and_then(|before| before.rsplit([' ', '\t', ',', ';', '&']).next());
    last.is_some_and(|last| read_field(last).is_ok())
}

/// Parses `spread=node.labels.zone`.
pub fn preference(text: &str) -> Result<SpreadOver, ParseError> {
    let reject = |wrong: String| {
        ParseError::new(
            "placement preference",
            text,
            wrong,
            "write it like spread=node.labels.zone",
        )
    };
    match text.split_once('=') {
        Some((strategy, field)) if strategy.trim().eq_ignore_ascii_case("spread") => {
            read_field(field.trim()).map(SpreadOver).map_err(reject)
        }
        Some((strategy, _)) => Err(reject(format!(
            "{} is not a strategy",
            QuotedInput(strategy)
        ))),
        None => Err(reject("it names no strategy".to_owned())),
    }
}

/// Parses `node.labels.zone`.
pub fn node_field(text: &str) -> Result<NodeField, ParseError> {
    read_field(text).map_err(|wrong| {
        ParseError::new("node field", text, wrong, "write it like node.labels.zone")
    })
}

/// Parses the name of a field in any case, like Swarm. The key of a label keeps its case.
fn read_field(text: &str) -> Result<NodeField, String> {
    let lower = text.to_ascii_lowercase();
    let label = |prefix: &str| {
        let key = lower.starts_with(prefix).then(|| &text[prefix.len()..])?;
        let is_key_byte =
            |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_' | b'/');
        (!key.is_empty() && key.len() <= LABEL_BYTES_MAX && key.bytes().all(is_key_byte))
            .then(|| key.to_owned())
    };
    match lower.as_str() {
        "node.id" => Ok(NodeField::Id),
        "node.hostname" => Ok(NodeField::Hostname),
        "node.ip" => Ok(NodeField::Ip),
        "node.role" => Ok(NodeField::Role),
        "node.platform.os" => Ok(NodeField::PlatformOs),
        "node.platform.arch" => Ok(NodeField::PlatformArch),
        _ => label("node.labels.")
            .map(NodeField::Label)
            .or_else(|| label("engine.labels.").map(NodeField::EngineLabel))
            .ok_or_else(|| format!("{} is not one of {FIELDS}", QuotedInput(text))),
    }
}

/// Returns whether the value is an IP address or a network in CIDR notation.
fn is_network(value: &str) -> bool {
    let (address, prefix) = match value.split_once('/') {
        Some((address, prefix)) => (address, Some(prefix)),
        None => (value, None),
    };
    let Ok(address) = address.parse::<IpAddr>() else {
        return false;
    };
    let prefix_max = if address.is_ipv4() { 32 } else { 128 };
    prefix.is_none_or(|prefix| super::port::digits(prefix).is_some_and(|bits| bits <= prefix_max))
}

#[cfg(test)]
mod tests {
    use super::{super::check, *};

    #[test]
    fn accepted_and_shown_again() {
        for (text, expected) in [
            ("node.labels.zone==a", "node.labels.zone==a"),
            ("node.labels.Zone == A b", "node.labels.Zone==A b"),
            ("node.hostname!=db-1", "node.hostname!=db-1"),
            ("NODE.ROLE==Manager", "node.role==Manager"),
            ("node.id==abc", "node.id==abc"),
            ("node.ip==10.0.0.0/8", "node.ip==10.0.0.0/8"),
            ("node.ip!=fe80::1", "node.ip!=fe80::1"),
            ("node.platform.os==linux", "node.platform.os==linux"),
            ("node.platform.arch==x86_64", "node.platform.arch==x86_64"),
            (
                "engine.labels.com.example/disk==ssd",
                "engine.labels.com.example/disk==ssd",
            ),
            ("node.labels.a==b!=c", "node.labels.a==b!=c"),
            ("node.labels.a!===", "node.labels.a!==="),
        ] {
            let read = constraint(text).expect(text);
            assert_eq!(read.to_string(), expected);
            assert_eq!(constraint(expected).as_ref(), Ok(&read), "{text}");
            assert_eq!(sent_constraint(expected), Ok(read), "{text}");
        }
    }

    #[test]
    fn quotes_around_a_value_are_taken_off() {
        for (text, value) in [
            (r#"node.labels.zone=="a""#, "a"),
            ("node.labels.zone != 'a b'", "a b"),
            (r#"node.role=="manager""#, "manager"),
            (r#"node.labels.disk==5""#, r#"5""#),
            (r#"node.labels.zone=='"a"'"#, r#""a""#),
            ("node.labels.jobs==''", ""),
            (r#"node.labels.jobs!="""#, ""),
        ] {
            let read = constraint(text).expect(text);
            assert_eq!(read.value, value, "{text}");
            assert_eq!(sent_constraint(&read.to_string()), Ok(read), "{text}");
        }
        check::rejected(
            constraint,
            &[
                r#"node.labels.a=="b"#,
                "node.labels.a=='b\"",
                "node.labels.a==“b”",
                "node.role==''",
            ],
        );
        check::says(
            constraint,
            "node.labels.jobs==",
            "invalid constraint \"node.labels.jobs==\": it has no value to compare with; write '' \
             for a label without a value",
        );
    }

    #[test]
    fn two_constraints_need_two_flags() {
        for text in [
            "node.labels.a==1 , node.role==manager",
            "node.labels.a==1,node.labels.b!=2",
            "node.labels.a==1 && node.role == manager",
            "node.role==worker, node.labels.a==1",
        ] {
            check::says(
                constraint,
                text,
                &format!(
                    "invalid constraint {text:?}: it holds a second constraint, which needs a flag or an \
                     entry of its own; {ACCEPTED}"
                ),
            );
        }
        assert_eq!(
            constraint("node.labels.a==1, 2==2")
                .map(|read| read.value)
                .as_deref(),
            Ok("1, 2==2")
        );
    }

    #[test]
    fn constraints_of_the_released_version_stay_readable() {
        for text in [
            r#"node.labels.zone=="a""#,
            "node.labels.a!=1 , node.role==manager",
            r#"node.labels.a=="b"#,
        ] {
            let read = sent_constraint(text).expect(text);
            assert_eq!(read.to_string(), text);
        }
    }

    #[test]
    fn rejected() {
        check::rejected(
            constraint,
            &[
                "",
                "==",
                "node.id=a",
                "node.id==",
                "node.labels==a",
                "node.labels.==a",
                "node.color==red",
                "a==b",
            ],
        );
        check::rejected(
            constraint,
            &[
                "node.role==boss",
                "node.ip==here",
                "node.ip==1.2.3.4/33",
                "node.labels.a b==c",
                "node.id==a\nb",
            ],
        );
        check::says(
            constraint,
            "node.zone==a",
            "invalid constraint \"node.zone==a\": \"node.zone\" is not one of node.id, \
             node.hostname, node.ip, node.role, node.platform.os, node.platform.arch, \
             node.labels.KEY and engine.labels.KEY; write it like node.labels.zone==a or \
             node.hostname!=db1",
        );
    }

    #[test]
    fn preferences() {
        assert_eq!(
            preference("spread=node.labels.zone")
                .map(|p| p.to_string())
                .as_deref(),
            Ok("spread=node.labels.zone")
        );
        assert_eq!(
            preference("Spread = engine.labels.rack"),
            Ok(SpreadOver(NodeField::EngineLabel("rack".into())))
        );
        check::rejected(
            preference,
            &[
                "",
                "spread",
                "spread=",
                "pack=node.labels.zone",
                "node.labels.zone",
            ],
        );
    }
}
