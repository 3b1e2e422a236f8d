//! The command of a step: its words, the machine on which it runs, and the repair that it makes.

use std::fmt;

use crate::show;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepCommand {
    /// The first one is the program.
    pub words: Vec<CommandWord>,
    pub machine: StepMachine,
    /// The same command as a value, if a client can make it without a shell.
    pub repair: Option<Repair>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandWord {
    Literal(String),
    /// Stands for a value that only the user knows, such as `URL`.
    Placeholder(&'static str),
}

/// The machine on which a command works.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepMachine {
    /// Any manager, or a machine with a context.
    Client,
    /// The host of the node with this name.
    Node(String),
    EachManager,
    Leader,
}

/// A command that takes nothing but the name of its subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    pub kind: RepairKind,
    pub subject: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairKind {
    RestartService,
    ResumeService,
    PromoteService,
    RollBackService,
    RollBackStack,
    RestoreStack,
    ActivateNode,
    DrainNode,
    BackUpVolume,
    VerifyVolume,
    RestoreVolume,
    PromoteVolume,
    /// The user confirms that the volume's host is off.
    PromoteVolumeOfHostOff,
    StartJob,
}

impl RepairKind {
    /// Returns the command that makes this repair of `subject`.
    #[must_use]
    pub fn of(self, subject: &str) -> StepCommand {
        let words = match self {
            Self::RestartService => "service update --force",
            Self::ResumeService => "service resume",
            Self::PromoteService => "service promote",
            Self::RollBackService => "service rollback",
            Self::RollBackStack => "stack rollback",
            Self::RestoreStack => "stack restore",
            Self::ActivateNode => "node update --availability active",
            Self::DrainNode => "node update --availability drain",
            Self::BackUpVolume => "volume backup",
            Self::VerifyVolume => "volume verify",
            Self::RestoreVolume => "volume restore",
            Self::PromoteVolume => "volume promote",
            Self::PromoteVolumeOfHostOff => "volume promote --host-is-off",
            Self::StartJob => "job start",
        };
        let repair = Repair {
            kind: self,
            subject: subject.to_owned(),
        };
        StepCommand {
            repair: Some(repair),
            ..muster(words).arg(subject)
        }
    }
}

/// Returns a command of `muster`. See [`StepCommand::words`] for the form of `words`.
#[must_use]
pub fn muster(words: &'static str) -> StepCommand {
    StepCommand::program("muster").words(words)
}

impl StepCommand {
    #[must_use]
    pub fn program(name: &'static str) -> Self {
        Self {
            words: vec![CommandWord::Literal(name.to_owned())],
            machine: StepMachine::Client,
            repair: None,
        }
    }

    /// Appends words that are separated by spaces. A word that begins with a capital letter is a placeholder.
    #[must_use]
    pub fn words(mut self, words: &'static str) -> Self {
        for word in words.split_whitespace() {
            if word.starts_with(|first: char| first.is_ascii_uppercase()) {
                self.words.push(CommandWord::Placeholder(word));
            } else {
                self.words.push(CommandWord::Literal(word.to_owned()));
            }
        }
        self.repair = None;
        self
    }

    /// Appends one word, such as a name. It is quoted where a shell needs that.
    #[must_use]
    pub fn arg(mut self, word: impl Into<String>) -> Self {
        self.words.push(CommandWord::Literal(word.into()));
        self.repair = None;
        self
    }

    #[must_use]
    pub fn on(self, machine: StepMachine) -> Self {
        Self { machine, ..self }
    }

    #[must_use]
    pub fn on_node(self, node: &str) -> Self {
        self.on(StepMachine::Node(node.to_owned()))
    }

    /// Returns the words without quotes.
    #[must_use]
    pub fn arguments(&self) -> Vec<&str> {
        self.words.iter().map(CommandWord::as_str).collect()
    }

    #[must_use]
    pub fn placeholders(&self) -> Vec<&'static str> {
        let placeholders = self.words.iter().filter_map(|word| match word {
            CommandWord::Literal(_) => None,
            CommandWord::Placeholder(name) => Some(*name),
        });
        placeholders.collect()
    }
}

impl CommandWord {
    fn as_str(&self) -> &str {
        match self {
            Self::Literal(word) => word,
            Self::Placeholder(name) => name,
        }
    }

    fn for_shell(&self) -> String {
        match self {
            // A shell gives `=` no meaning inside an argument.
            Self::Literal(word) if !word.starts_with('=') && is_plain(&word.replace('=', "")) => {
                word.clone()
            }
            Self::Literal(word) => show::shell_word(word),
            Self::Placeholder(name) => (*name).to_owned(),
        }
    }
}

fn is_plain(word: &str) -> bool {
    show::shell_word(word) == word
}

/// Formats the command as a line for a shell.
impl fmt::Display for StepCommand {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<String> = self.words.iter().map(CommandWord::for_shell).collect();
        out.write_str(&words.join(" "))
    }
}
