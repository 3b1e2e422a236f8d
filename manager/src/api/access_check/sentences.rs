//! Removes the names of other stacks and their services from errors, warnings and failures.
//!
//! This works on the finished text, because the history of a stack stores its failures as text, and because no handler
//! can then forget it. A sentence has to introduce a name with its kind, as in `service NAME`.

use std::collections::BTreeSet;

pub(super) const HIDDEN: &str = "(hidden)";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mention<'a> {
    Service(&'a str),
    Stack(&'a str),
    Network(&'a str),
}

impl<'a> Mention<'a> {
    fn after(text: &str, word: &'a str) -> Option<Self> {
        let mut words = text.rsplit([' ', '\n']);
        match [(); 3].map(|()| words.next().unwrap_or_default()) {
            ["", "stack", _] => Some(Self::Stack(word)),
            ["", _, "a" | "the" | "that" | "no"] => None,
            ["", "service", _] => Some(Self::Service(word)),
            ["", "task", _] => Some(Self::Service(word.rsplit_once('.')?.0)),
            ["", "network", _] => Some(Self::Network(word)),
            // A second volume at one path is named `PATH@SERVICE`.
            [path, ..] => {
                (path.contains('/') && path.ends_with('@')).then_some(Self::Service(word))
            }
        }
    }
}

/// Text in double quotes stays, because it is the caller's input, which would otherwise probe for names.
pub(super) fn without_foreign(text: &str, is_foreign: impl Fn(Mention<'_>) -> bool) -> String {
    let is_of_name = |letter: char| letter.is_ascii_alphanumeric() || "_-.".contains(letter);
    let mut result = String::with_capacity(text.len());
    let mut hidden = BTreeSet::new();
    let mut is_quoted = false;
    let mut is_command = false;
    for piece in text.split_inclusive(|letter| !is_of_name(letter)) {
        let word = piece.trim_end_matches(|letter| letter == '.' || !is_of_name(letter));
        let rest = &piece[word.len()..];
        let hides = if is_quoted {
            false
        } else if is_command {
            hidden.contains(word) && rest.ends_with('`')
        } else {
            Mention::after(&result, word).is_some_and(&is_foreign)
        };
        is_quoted ^= rest.ends_with('"') && !(piece == "\"" && result.ends_with('\\'));
        is_command ^= rest.ends_with('`') && !is_quoted;
        if rest.ends_with('\n') {
            is_quoted = false;
            is_command = false;
        }
        if hides {
            hidden.insert(word);
        }
        result.extend([if hides { HIDDEN } else { word }, rest]);
    }
    result
}

#[cfg(test)]
mod tests {
    use muster_core::{
        admission::Denial,
        rejection::{Rejection, RoutingError},
    };

    use super::*;

    fn filtered(text: &str) -> String {
        without_foreign(text, |mention| {
            matches!(
                mention,
                Mention::Service("pay_db" | "update")
                    | Mention::Stack("pay")
                    | Mention::Network("pay_db")
            )
        })
    }

    #[test]
    fn no_conflict_names_a_foreign_holder() {
        let by = || "pay_db".to_owned();
        let own = || "shop_db".to_owned();
        let route = "example.com".to_owned();
        let volume = "/srv/db@pay_db".to_owned();
        let conflicts = [
            Rejection::PortTaken { port: 80, by: by() }.to_string(),
            RoutingError::RouteTaken { route, by: by() }.to_string(),
            Rejection::NetworkInUse {
                network: own(),
                service: by(),
            }
            .to_string(),
            Denial::SecondWriter {
                service: own(),
                holder: by(),
                data: muster_types::writer::DataName::Path(volume),
            }
            .to_string(),
            "it belongs to the stack pay.".to_owned(),
            "task pay_db.1 is in network pay_db".to_owned(),
        ];
        for text in conflicts {
            let expected = text
                .replace("pay_db.1", HIDDEN)
                .replace("pay_db", HIDDEN)
                .replace("pay", HIDDEN);
            assert_ne!(expected, text);
            assert_eq!(filtered(&text), expected);
        }
    }

    #[test]
    fn own_names_commands_and_quoted_input_stay() {
        for text in [
            "service pay_db2 and service shop_db of stack payroll: größer",
            "wait for that service update, or run `muster service update shop_db`",
            r#"the label "a\" service pay_db" has no effect"#,
        ] {
            assert_eq!(filtered(text), text);
        }
    }
}
