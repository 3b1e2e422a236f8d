//! Reads the breaking changes of this version from the release notes, which are their only source.
//!
//! An entry is either a list item with a condition and a step below it, or a row of a table with a change and a step.

/// The release notes that this program was built with.
const NOTES: &str = include_str!("../../../../../../docs/releases.md");

/// The first version of this program's series. Only such a version has breaking changes.
const FIRST_OF_SERIES: &str = concat!(
    env!("CARGO_PKG_VERSION_MAJOR"),
    ".",
    env!("CARGO_PKG_VERSION_MINOR"),
    ".0"
);

/// One entry of the release notes, as plain text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BreakingChange {
    pub(super) change: String,
    /// Whom the change concerns, and the step to take.
    pub(super) advice: Vec<String>,
}

pub(super) fn breaking_changes() -> Vec<BreakingChange> {
    parse(NOTES, FIRST_OF_SERIES)
}

fn parse(notes: &str, version: &str) -> Vec<BreakingChange> {
    let lines = notes
        .lines()
        .skip_while(|line| line.strip_prefix("## ") != Some(version))
        .skip(1)
        .take_while(|line| !line.starts_with("## "))
        .skip_while(|line| *line != "### Breaking changes");
    let mut changes: Vec<BreakingChange> = Vec::new();
    for line in lines {
        if let Some(change) = line.strip_prefix("- ") {
            changes.push(BreakingChange {
                change: plain_text(change),
                advice: Vec::new(),
            });
        } else if let Some(advice) = line.strip_prefix("  - ")
            && let Some(entry) = changes.last_mut()
        {
            entry.advice.push(plain_text(advice));
        } else if let Some((change, step)) = table_row(line) {
            changes.push(BreakingChange {
                change: plain_text(change),
                advice: vec![plain_text(step)],
            });
        }
    }
    changes
}

/// Returns the two cells of a row, unless it is the head of its table.
fn table_row(line: &str) -> Option<(&str, &str)> {
    let cells = line.strip_prefix("| ")?.strip_suffix(" |")?;
    cells
        .split_once(" | ")
        .filter(|row| *row != ("Change", "Step"))
}

/// Removes emphasis and the targets of links. Code stays as it is.
fn plain_text(markdown: &str) -> String {
    let mut text = String::new();
    let mut is_code = false;
    let mut letters = markdown.chars().peekable();
    while let Some(letter) = letters.next() {
        is_code ^= letter == '`';
        match letter {
            '*' | '[' if !is_code => {}
            ']' if !is_code && letters.peek() == Some(&'(') => {
                while letters.next().is_some_and(|skipped| skipped != ')') {}
            }
            other => text.push(other),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_and_rows_of_one_version_are_read() {
        let notes = [
            "## 0.4.0",
            "- A feature.",
            "### Breaking changes",
            "A paragraph.",
            "#### Volumes",
            "- A [rule](volumes.md#rule) for `a[*]`.",
            "  - *This concerns you if you have one.*",
            "  - **Remove** it.",
            "| Change | Step |",
            "|---|---|",
            "| A row. | Its step. |",
            "## 0.3.0",
            "### Breaking changes",
            "- An earlier change.",
        ];
        let changes = parse(&notes.join("\n"), "0.4.0");
        assert_eq!(changes.len(), 2);
        assert_eq!(changes[0].change, "A rule for `a[*]`.");
        assert_eq!(
            changes[0].advice,
            ["This concerns you if you have one.", "Remove it."]
        );
        assert_eq!(changes[1].change, "A row.");
        assert_eq!(changes[1].advice, ["Its step."]);
    }
}
