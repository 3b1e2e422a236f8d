//! Mounts: `[SOURCE:]TARGET[:OPTIONS]`.

use super::FileContext;
use crate::{
    Dialect,
    finding::Findings,
    yaml::{Map, Node, Value},
};

/// Parts of a short form.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ShortMount<'a> {
    source: Option<&'a str>,
    target: &'a str,
    options: Vec<&'a str>,
}

/// How the source of a bind mount was written. The long form keeps it for the dialect of Compose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceForm {
    Relative,
    Home,
    /// It is absolute, and has a variable such as `${PWD}`.
    Variable,
    Absolute,
}

impl SourceForm {
    const KEY: &str = "x-source-form";
    const NAMES: [(Self, &str); 4] = [
        (Self::Relative, "relative"),
        (Self::Home, "home"),
        (Self::Variable, "variable"),
        (Self::Absolute, "absolute"),
    ];

    pub(crate) fn of(mount: &Node) -> Option<Self> {
        let name = mount.text_of(Self::KEY)?;
        Self::NAMES
            .into_iter()
            .find(|(_, known)| *known == name)
            .map(|(form, _)| form)
    }

    /// `written` is the node that has the source.
    fn note(mount: &mut Map, source: &str, written: &Node, origin: &FileContext) {
        let form = match &written.value {
            _ if source == "~" || source.starts_with("~/") => Self::Home,
            _ if !source.starts_with('/') && !is_windows_path(source) => Self::Relative,
            Value::Text(text) if text.is_replaced => Self::Variable,
            Value::Text(_) | Value::Null | Value::List(_) | Value::Map(_) => Self::Absolute,
        };
        let names = Self::NAMES
            .into_iter()
            .filter(|(known, _)| *known == form && origin.dialect == Dialect::Compose);
        mount.extend(names.map(|(_, name)| (Self::KEY.to_owned(), Node::text(written.at, name))));
    }
}

const PROPAGATIONS: [&str; 6] = [
    "private", "rprivate", "shared", "rshared", "slave", "rslave",
];

pub(super) fn all(service: &mut Map, path: &str, origin: &FileContext, findings: &mut Findings) {
    let path = format!("{path}.volumes");
    let Some(Value::List(list)) = service.get_mut("volumes").map(|node| &mut node.value) else {
        return;
    };
    for item in list {
        let Some(text) = item.as_text() else {
            if let Some(volume) = item
                .as_map_mut()
                .and_then(|map| map.get_mut("volume"))
                .and_then(Node::as_map_mut)
            {
                super::mapping(volume, "labels", &path, findings);
            }
            let is_bind = item.text_of("type") == Some("bind");
            if let Some(map) = item.as_map_mut().filter(|_| is_bind)
                && let Some(mut source) = map.remove("source")
            {
                SourceForm::note(map, source.as_text().unwrap_or_default(), &source, origin);
                origin.absolute(&mut source);
                map.insert("source".to_owned(), source);
            }
            continue;
        };
        match short(text) {
            Ok(parts) => *item = long(&parts, item, &path, origin, findings),
            Err(wrong) => {
                let text = format!(
                    "the volume {} cannot be read: {wrong}; write it like data:/data or ./directory:/data:ro",
                    muster_types::parse::QuotedInput(text)
                );
                findings.error(item.at, &path, text);
                *item = Node::new(item.at, Value::Null);
            }
        }
    }
}

/// Returns the length of a Windows drive such as `C:` at the start of a short form. In `d:/data`,
/// the letter is the name of a volume, unless another path follows.
fn drive(text: &str) -> usize {
    let is_drive = match text.as_bytes() {
        [letter, b':', b'\\', ..] => letter.is_ascii_alphabetic(),
        [letter, b':', b'/', rest @ ..] => {
            letter.is_ascii_alphabetic() && rest.windows(2).any(|pair| pair == b":/")
        }
        _ => false,
    };
    if is_drive { 2 } else { 0 }
}

fn is_windows_path(source: &str) -> bool {
    matches!(source.as_bytes(), [letter, b':', b'\\' | b'/', ..] if letter.is_ascii_alphabetic())
}

fn short(text: &str) -> Result<ShortMount<'_>, &'static str> {
    let colon = |text: &str| {
        let from = drive(text);
        text[from..].find(':').map(|at| at + from)
    };
    let Some(end) = colon(text) else {
        return if text.is_empty() {
            Err("it is empty")
        } else {
            Ok(ShortMount {
                source: None,
                target: text,
                options: Vec::new(),
            })
        };
    };
    let source = &text[..end];
    let rest = &text[end + 1..];
    let (target, options) = match colon(rest) {
        Some(end) => (&rest[..end], &rest[end + 1..]),
        None => (rest, ""),
    };
    if source.is_empty() || target.is_empty() {
        return Err("a part before or after a colon is empty");
    }
    if options.contains(':') {
        return Err("it has more than two colons");
    }
    let options = options.split(',').filter(|option| !option.is_empty());
    Ok(ShortMount {
        source: Some(source),
        target,
        options: options.collect(),
    })
}

/// Returns whether the source is a path on the host, and not the name of a volume.
fn is_path(source: &str) -> bool {
    source.starts_with(['/', '.', '~', '\\']) || is_windows_path(source)
}

fn letters(option: &str) -> String {
    let letters = option.chars().filter(char::is_ascii_alphabetic);
    letters.collect::<String>().to_ascii_lowercase()
}

fn long(
    short: &ShortMount<'_>,
    item: &Node,
    path: &str,
    origin: &FileContext,
    findings: &mut Findings,
) -> Node {
    let at = item.at;
    let text = |text: &str| Node::text(at, text);
    let is_bind = short.source.is_some_and(is_path);
    let mut map = Map::new();
    let mut set = |key: &str, node: Node| map.insert(key.to_owned(), node);
    set("type", text(if is_bind { "bind" } else { "volume" }));
    set("target", text(short.target));
    if let Some(source) = short.source {
        let mut source = text(source);
        if is_bind && !short.source.is_some_and(is_windows_path) {
            origin.absolute(&mut source);
        }
        set("source", source);
    }
    let mut bind = Map::new();
    for option in &short.options {
        match *option {
            "ro" => drop(set("read_only", Node::plain(at, "true"))),
            "rw" => {}
            "nocopy" => {
                let nocopy = Node::map(at, [("nocopy", Node::plain(at, "true"))]);
                set("volume", nocopy);
            }
            // Engines label their own volumes.
            "z" | "Z" if !is_bind => {}
            "z" | "Z" => {
                bind.insert("selinux".to_owned(), text(option));
            }
            option if PROPAGATIONS.contains(&option) => {
                bind.insert("propagation".to_owned(), text(option));
            }
            // They speed up Docker Desktop, and mean nothing on Linux.
            "cached" | "delegated" | "consistent" => {}
            other if ["ro", "readonly"].contains(&letters(other).as_str()) => {
                let text = format!("the option {other} does not make it read-only; write ro");
                findings.error(at, path, text);
            }
            other => {
                let text = format!("the option {other} has no effect; ro, rw and nocopy have one");
                findings.warning(at, path, text);
            }
        }
    }
    if is_bind && origin.dialect == Dialect::Compose {
        bind.insert("create_host_path".to_owned(), Node::plain(at, "true"));
    }
    if !bind.is_empty() {
        set("bind", Node::new(at, Value::Map(bind)));
    }
    if let Some(source) = short.source.filter(|_| is_bind) {
        SourceForm::note(&mut map, source, item, origin);
    }
    Node {
        key: item.key,
        ..Node::new(at, Value::Map(map))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parts() {
        for (text, source, target, options) in [
            ("/data", None, "/data", ""),
            ("data:/data", Some("data"), "/data", ""),
            ("./a:/b:ro,z", Some("./a"), "/b", "ro z"),
            (r"C:\a:/b:ro", Some(r"C:\a"), "/b", "ro"),
            (r"C:\a:D:\b", Some(r"C:\a"), r"D:\b", ""),
            ("C:/a:/b", Some("C:/a"), "/b", ""),
            ("d:/data:ro", Some("d"), "/data", "ro"),
        ] {
            let found = short(text).unwrap();
            assert_eq!(
                (found.source, found.target, found.options.join(" ").as_str()),
                (source, target, options)
            );
        }
        for text in ["", ":", "a:", ":/a", "a:/b:ro:x"] {
            assert!(short(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_survived(text in "[a-zC:/\\\\.~,é]{0,20}") {
            let _ = short(&text);
        }
    }
}
