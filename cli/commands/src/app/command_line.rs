//! Finds the role of each word in a command line that is unfinished or wrong, for completion and for
//! usage errors. Clap reports this only for lines that it accepts.

use clap::{Arg, Command};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WordKind {
    /// A flag, whether or not the command knows it.
    Flag,
    /// The value of the previous flag.
    Value,
    Argument,
    /// A word after `--`, where flags have no meaning.
    Literal,
    /// A word after the image, which is an argument of the command in the container.
    Program,
}

#[derive(Debug)]
pub(super) struct CommandLine<'a> {
    /// The named commands, outermost first, without `muster` itself.
    pub(super) path: Vec<String>,
    /// The words after the commands.
    pub(super) words: Vec<(WordKind, &'a str)>,
}

/// Meaning of the next word according to the previous words.
enum NextWord<'a> {
    Value(&'a Arg),
    Rest(WordKind),
}

impl<'a> CommandLine<'a> {
    /// Reads a line. `root` is the top-level command, and `words` are the words after the binary's
    /// name.
    pub(super) fn read(root: &Command, words: &'a [String]) -> Self {
        let mut line = Self {
            path: Vec::new(),
            words: Vec::new(),
        };
        let mut command = root;
        let mut next = None;
        for word in words {
            let kind = match next.take() {
                Some(NextWord::Rest(kind)) => {
                    next = Some(NextWord::Rest(kind));
                    kind
                }
                Some(NextWord::Value(flag))
                    if flag.is_allow_hyphen_values_set() || !word.starts_with('-') =>
                {
                    WordKind::Value
                }
                Some(NextWord::Value(_)) | None if word == "--" => {
                    next = Some(NextWord::Rest(WordKind::Literal));
                    continue;
                }
                Some(NextWord::Value(_)) | None if word.starts_with('-') && word.len() > 1 => {
                    let flags = command
                        .get_arguments()
                        .chain(root.get_arguments())
                        .collect::<Vec<_>>();
                    next = awaits_value(&flags, word).map(NextWord::Value);
                    WordKind::Flag
                }
                Some(NextWord::Value(_)) | None => {
                    let may_be_command = line.of(WordKind::Argument).next().is_none();
                    match command.find_subcommand(word) {
                        Some(below) if may_be_command => {
                            line.path.push(below.get_name().to_owned());
                            command = below;
                            continue;
                        }
                        None if may_be_command && command.has_subcommands() && word == "help" => {
                            continue;
                        }
                        Some(_) | None => {}
                    }
                    if command.get_positionals().any(Arg::is_trailing_var_arg_set) {
                        next = Some(NextWord::Rest(WordKind::Program));
                    }
                    WordKind::Argument
                }
            };
            line.words.push((kind, word));
        }
        line
    }

    pub(super) fn of(&self, wanted: WordKind) -> impl Iterator<Item = &'a str> {
        self.words
            .iter()
            .filter(move |(kind, _)| *kind == wanted)
            .map(|(_, word)| *word)
    }
}

/// Returns the flag in this word whose value is the next word.
fn awaits_value<'c>(flags: &[&'c Arg], word: &str) -> Option<&'c Arg> {
    let takes_next =
        |flag: &&Arg| flag.get_action().takes_values() && !flag.is_require_equals_set();
    if let Some(long) = word.strip_prefix("--") {
        return flags
            .iter()
            .copied()
            .find(|flag| is_called(flag, long))
            .filter(takes_next);
    }
    let mut letters = word.chars().skip(1).peekable();
    while let Some(letter) = letters.next() {
        let flag = flags
            .iter()
            .copied()
            .find(|flag| flag.get_short() == Some(letter));
        if let Some(flag) = flag.filter(takes_next) {
            // The rest of the word is the value.
            return letters.peek().is_none().then_some(flag);
        }
    }
    None
}

pub(super) fn is_called(flag: &Arg, long: &str) -> bool {
    flag.get_long() == Some(long)
        || flag
            .get_all_aliases()
            .is_some_and(|aliases| aliases.contains(&long))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{app, flags};

    fn read(line: &str) -> String {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let line = CommandLine::read(&flags::alike(app::plain()), &words);
        let words: Vec<String> = line
            .words
            .iter()
            .map(|(kind, word)| format!("{word}:{kind:?}"))
            .collect();
        format!("{} | {}", line.path.join(" "), words.join(" "))
    }

    #[test]
    fn every_word_has_its_place() {
        let expected = [
            (
                "-H /s service list -q",
                "service ls | -H:Flag /s:Value -q:Flag",
            ),
            (
                "service create -dp 80 --name=a --env X a:1 --name b",
                "service create | -dp:Flag 80:Value --name=a:Flag --env:Flag X:Value a:1:Argument \
                 --name:Program b:Program",
            ),
            (
                "service create --detach a:1 b",
                "service create | --detach:Flag a:1:Argument b:Program",
            ),
            (
                "service create -- a:1 --name b",
                "service create | a:1:Literal --name:Literal b:Literal",
            ),
            (
                "service update --args -x --limit-memory -1 web",
                "service update | --args:Flag -x:Value --limit-memory:Flag -1:Value web:Argument",
            ),
            ("help node ls", "node ls | "),
            ("plugin ls", " | plugin:Argument ls:Argument"),
            ("service logs ls", "service logs | ls:Argument"),
        ];
        for (line, parts) in expected {
            assert_eq!(read(line), parts, "{line}");
        }
    }
}
