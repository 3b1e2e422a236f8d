//! Small text functions that several tables share.

use std::collections::BTreeMap;

pub use muster_types::show::listed;
use muster_types::{show, time::Timestamp};

/// Number of characters of an id in tables, as in docker.
pub const SHORT_ID_LEN: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Truncate {
    Short,
    Full,
}

impl Truncate {
    /// Returns the value for the flag `--no-trunc`.
    #[must_use]
    pub fn unless(no_trunc: bool) -> Self {
        if no_trunc {
            Truncate::Full
        } else {
            Truncate::Short
        }
    }

    #[must_use]
    pub fn id(self, id: &str) -> String {
        match self {
            Truncate::Short => id.chars().take(SHORT_ID_LEN).collect(),
            Truncate::Full => id.to_owned(),
        }
    }

    /// Returns the image. The short form omits the digest after a tag.
    #[must_use]
    pub fn image(self, image: &str) -> String {
        match (self, image.split_once("@sha256:")) {
            (Truncate::Short, Some((name, _))) if name.contains(':') => name.to_owned(),
            (Truncate::Short | Truncate::Full, _) => image.to_owned(),
        }
    }
}

#[must_use]
pub fn labels(labels: &BTreeMap<String, String>) -> String {
    labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect::<Vec<_>>()
        .join(",")
}

/// Replaces line breaks, which would break a table, and other control characters, which would
/// disturb the terminal.
#[must_use]
pub fn one_line(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}

/// Cuts the string to at most `max` characters. An ellipsis marks the cut.
#[must_use]
pub fn cut(text: &str, max: usize) -> String {
    if text.chars().count() <= max {
        return text.to_owned();
    }
    let kept: String = text.chars().take(max.saturating_sub(1)).collect();
    format!("{}…", kept.trim_end())
}

/// Wraps the string into lines of at most `width` characters, at spaces if possible. The last of
/// `lines_max` lines is cut.
#[must_use]
pub fn wrapped(text: &str, width: usize, lines_max: usize) -> Vec<String> {
    let mut lines = Vec::new();
    let mut rest = text.trim();
    while lines.len() + 1 < lines_max && rest.chars().count() > width {
        let full = rest
            .char_indices()
            .nth(width)
            .map_or(rest.len(), |(at, _)| at);
        let end = if rest[full..].starts_with(' ') {
            full
        } else {
            rest[..full].rfind(' ').unwrap_or(full)
        };
        lines.push(rest[..end].trim_end().to_owned());
        rest = rest[end..].trim_start();
    }
    lines.push(cut(rest, width));
    lines
}

/// Returns text such as `5 seconds ago`, with docker's wording.
#[must_use]
pub fn ago(then: Timestamp, now: Timestamp) -> String {
    format!("{} ago", show::age(now.since(then)).to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_cut_or_wrapped() {
        assert_eq!(cut("short", 5), "short");
        assert_eq!(cut("gr\u{f6}\u{df}er als", 6), "gr\u{f6}\u{df}e…");
        assert_eq!(wrapped("no suitable node", 40, 3), ["no suitable node"]);
        assert_eq!(
            wrapped("no suitable node among 1 node", 11, 3),
            ["no suitable", "node among", "1 node"]
        );
        assert_eq!(
            wrapped("no suitable node among 1 node", 11, 2),
            ["no suitable", "node among…"]
        );
        assert_eq!(
            wrapped("\u{df}\u{df}\u{df}\u{df}\u{df}", 2, 9),
            ["\u{df}\u{df}", "\u{df}\u{df}", "\u{df}"]
        );
    }

    #[test]
    fn names_are_listed_up_to_a_number() {
        let names: Vec<String> = (1..=4).map(|slot| format!("web.{slot}")).collect();
        assert_eq!(listed(&names[..1], 3), "web.1");
        assert_eq!(listed(&names[..3], 3), "web.1, web.2 and web.3");
        assert_eq!(listed(&names, 2), "web.1, web.2 and 2 more");
    }

    #[test]
    fn an_image_loses_its_digest_only_where_a_tag_remains() {
        assert_eq!(Truncate::Short.image("a:1@sha256:00"), "a:1");
        assert_eq!(Truncate::Short.image("a@sha256:00"), "a@sha256:00");
        assert_eq!(Truncate::Full.image("a:1@sha256:00"), "a:1@sha256:00");
    }
}
