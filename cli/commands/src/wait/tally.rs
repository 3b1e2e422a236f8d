//! Shows the progress of several similar things: on a terminal as a bar with a line for each thing,
//! elsewhere as a line for each change.

use std::collections::BTreeMap;

use muster_proto::v1::{self, ProgressState};

use crate::{
    format::text::one_line,
    out::{
        Out, Screen,
        live::{BAR_WIDTH, bar},
    },
};

/// Maximum number of lines below the bar. More would scroll the bar off the screen. The bar counts
/// the remaining things too.
const LINES_MAX: usize = 10;

/// Progress of all things at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TallySnapshot {
    pub done: usize,
    pub of: usize,
    /// `done` and `of` in words.
    pub overall: String,
    /// State of each thing that is not done, by its name.
    pub each: BTreeMap<String, ItemState>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ItemState {
    /// The thing makes progress.
    Underway(String),
    /// The thing waits for this reason.
    Waits(String),
}

impl ItemState {
    #[must_use]
    pub fn text(&self) -> &str {
        match self {
            ItemState::Underway(text) | ItemState::Waits(text) => text,
        }
    }
}

/// Returns the name of the task, and what it does or waits for.
#[must_use]
pub fn word(task: &v1::TaskProgress) -> (String, ItemState) {
    let reason = one_line(&task.reason);
    let word = match task.state() {
        ProgressState::Waiting | ProgressState::Stuck => ItemState::Waits(reason),
        ProgressState::Underway | ProgressState::Converged | ProgressState::Unspecified => {
            ItemState::Underway(reason)
        }
    };
    (one_line(&task.name), word)
}

#[derive(Debug, Default)]
pub struct Tally {
    /// The last printed lines, if stderr is no terminal.
    overall: String,
    waits: BTreeMap<String, String>,
    /// The live lines.
    shown: Vec<String>,
}

impl Tally {
    pub fn show(&mut self, tallied: &TallySnapshot, out: &mut Out) {
        match out.screen {
            Screen::Lines => self.print_lines(tallied, out),
            Screen::Terminal => {
                self.shown = lines(tallied);
                out.show_live(&self.shown);
            }
        }
    }

    /// Prints one line for each thing that changed.
    fn print_lines(&mut self, tallied: &TallySnapshot, out: &mut Out) {
        for (name, word) in &tallied.each {
            let ItemState::Waits(text) = word else {
                continue;
            };
            if self.waits.get(name) != Some(text) {
                out.note(format_args!("{name}: {text}"));
                self.waits.insert(name.clone(), text.clone());
            }
        }
        if self.overall != tallied.overall {
            out.note(&tallied.overall);
            self.overall.clone_from(&tallied.overall);
        }
    }

    /// Leaves the lines in place, so later output follows below them.
    pub fn end(&mut self, out: &mut Out) {
        out.leave_live(&self.shown);
    }
}

fn lines(tallied: &TallySnapshot) -> Vec<String> {
    let overall = format!(
        "{} {}",
        bar(tallied.done, tallied.of, BAR_WIDTH),
        tallied.overall
    );
    let each = tallied
        .each
        .iter()
        .take(LINES_MAX)
        .map(|(name, word)| format!("  {name}: {}", word.text()));
    [overall].into_iter().chain(each).collect()
}
