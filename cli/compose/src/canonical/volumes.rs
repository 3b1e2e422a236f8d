//! Rewrites the `volumes` of a service into their long form. The short form is `[SOURCE:]TARGET[:OPTIONS]`.
//!
//! This happens for each file before the files are merged, because a relative source belongs to the directory of its
//! own file. So the sources of bind mounts become absolute here. `muster up` still has to know how a source was
//! written, and finds that as a [`SourceForm`] in the mount.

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

/// How the source of a bind mount was written. In the dialect of Compose, the long form has it under an extra key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceForm {
    Relative,
    Home,
    /// The source is absolute, and was written with a variable such as `${PWD}`.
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

    /// Returns the form that is recorded in a mount.
    pub(crate) fn of(mount: &Node) -> Option<Self> {
        let name = mount.text_of(Self::KEY)?;
        Self::NAMES
            .into_iter()
            .find(|(_, form_name)| *form_name == name)
            .map(|(form, _)| form)
    }

    /// Records the form of `source` in the mount. `written` is the node of the file that has the source.
    fn record(mount: &mut Map, source: &str, written: &Node, origin: &FileContext) {
        if origin.dialect != Dialect::Compose {
            return;
        }
        let form = match &written.value {
            _ if source == "~" || source.starts_with("~/") => Self::Home,
            _ if !source.starts_with('/') && !is_windows_path(source) => Self::Relative,
            Value::Text(text) if text.is_replaced => Self::Variable,
            Value::Text(_) | Value::Null | Value::List(_) | Value::Map(_) => Self::Absolute,
        };
        if let Some((_, name)) = Self::NAMES
            .into_iter()
            .find(|(named_form, _)| *named_form == form)
        {
            mount.insert(Self::KEY.to_owned(), Node::text(written.at, name));
        }
    }
}

/// Records in a volume of the top level how the `device` of its `driver_opts` was written.
pub(super) fn record_device(volume: &mut Map, origin: &FileContext) {
    let options = volume.get("driver_opts");
    if let Some(device) = options.and_then(|options| options.get("device")).cloned()
        && let Some(source) = device.as_text()
    {
        SourceForm::record(volume, source, &device, origin);
    }
}

const PROPAGATIONS: [&str; 6] = [
    "private", "rprivate", "shared", "rshared", "slave", "rslave",
];

/// Rewrites all mounts of the service at `path`. A short form that cannot be read is reported, and becomes null.
pub(super) fn all(service: &mut Map, path: &str, origin: &FileContext, findings: &mut Findings) {
    let path = format!("{path}.volumes");
    let Some(Value::List(list)) = service.get_mut("volumes").map(|node| &mut node.value) else {
        return;
    };
    for item in list {
        let Some(text) = item.as_text() else {
            normalize_long_form(item, &path, origin, findings);
            continue;
        };
        match parse_short_form(text) {
            Ok(parts) => *item = to_long_form(&parts, item, &path, origin, findings),
            Err(reason) => {
                let text = format!(
                    "the volume {} cannot be read: {reason}; write it like data:/data or ./directory:/data:ro",
                    muster_types::parse::QuotedInput(text)
                );
                findings.error(item.at, &path, text);
                *item = Node::new(item.at, Value::Null);
            }
        }
    }
}

/// Completes a mount that was written in the long form. Its labels become a mapping, and its source becomes absolute.
fn normalize_long_form(
    mount: &mut Node,
    path: &str,
    origin: &FileContext,
    findings: &mut Findings,
) {
    let is_bind = mount.text_of("type") == Some("bind");
    let Some(keys) = mount.as_map_mut() else {
        return;
    };
    if let Some(volume) = keys.get_mut("volume").and_then(Node::as_map_mut) {
        super::mapping(volume, "labels", path, findings);
    }
    if is_bind && let Some(mut source) = keys.remove("source") {
        SourceForm::record(keys, source.as_text().unwrap_or_default(), &source, origin);
        origin.absolute(&mut source);
        keys.insert("source".to_owned(), source);
    }
}

/// Returns the length of a Windows drive such as `C:` at the start of a short form. In `d:/data`,
/// the letter is the name of a volume, unless another path follows.
fn drive_length(text: &str) -> usize {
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

/// Returns the index of the first colon that does not belong to a Windows drive.
fn find_separator(text: &str) -> Option<usize> {
    let start = drive_length(text);
    let offset = text[start..].find(':')?;
    Some(start + offset)
}

/// Splits a short form into its parts. The error says what is wrong with it.
fn parse_short_form(text: &str) -> Result<ShortMount<'_>, &'static str> {
    let Some(end) = find_separator(text) else {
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
    let (target, options) = match find_separator(rest) {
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

/// Returns whether an unknown option is a misspelling of `ro`, such as `RO` or `read-only`.
fn resembles_read_only(option: &str) -> bool {
    let letters: String = option.chars().filter(char::is_ascii_alphabetic).collect();
    ["ro", "readonly"].contains(&letters.to_ascii_lowercase().as_str())
}

/// Returns the long form of the mount `item`, whose parts are in `short`.
fn to_long_form(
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
    let mut set = |key: &str, node: Node| {
        map.insert(key.to_owned(), node);
    };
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
            "ro" => set("read_only", Node::plain(at, "true")),
            "rw" => {}
            "nocopy" => {
                let nocopy = Node::map(at, [("nocopy", Node::plain(at, "true"))]);
                set("volume", nocopy);
            }
            // These options set an SELinux label, and engines label their own volumes anyway.
            "z" | "Z" if !is_bind => {}
            "z" | "Z" => {
                bind.insert("selinux".to_owned(), text(option));
            }
            option if PROPAGATIONS.contains(&option) => {
                bind.insert("propagation".to_owned(), text(option));
            }
            // They speed up Docker Desktop, and mean nothing on Linux.
            "cached" | "delegated" | "consistent" => {}
            unknown_option if resembles_read_only(unknown_option) => {
                let text =
                    format!("the option {unknown_option} does not make it read-only; write ro");
                findings.error(at, path, text);
            }
            unknown_option => {
                let text = format!(
                    "the option {unknown_option} has no effect; ro, rw and nocopy have one"
                );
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
    if is_bind && let Some(source) = short.source {
        SourceForm::record(&mut map, source, item, origin);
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
            let parsed = parse_short_form(text).unwrap();
            assert_eq!(
                (
                    parsed.source,
                    parsed.target,
                    parsed.options.join(" ").as_str()
                ),
                (source, target, options)
            );
        }
        for text in ["", ":", "a:", ":/a", "a:/b:ro:x"] {
            assert!(parse_short_form(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_survived(text in "[a-zC:/\\\\.~,é]{0,20}") {
            let _ = parse_short_form(&text);
        }
    }
}
