//! `Name: value` lines for people, indented by depth. Lines without a value and headings without
//! lines are left out. Each value takes exactly one line and cannot move the terminal's cursor.

use std::fmt;

use super::text::one_line;

/// Width of the longest name in use. All values are aligned to it.
const NAME_WIDTH: usize = 20;
const INDENT: &str = " ";

#[derive(Debug, Default)]
pub struct Lines {
    text: String,
    /// Printed together with the first line below it.
    heading: Option<String>,
}

impl Lines {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    pub fn heading(&mut self, name: &str) -> &mut Self {
        self.heading = Some(format!("{name}:\n"));
        self
    }

    /// Adds a line without indentation.
    pub fn top(&mut self, name: &str, value: impl fmt::Display) -> &mut Self {
        self.heading = None;
        self.line("", name, &value.to_string())
    }

    /// Adds a line under a heading.
    pub fn under(&mut self, name: &str, value: impl fmt::Display) -> &mut Self {
        self.line(INDENT, name, &value.to_string())
    }

    /// Continues the previous line's value on a new line, aligned with it.
    pub fn more(&mut self, value: impl fmt::Display) -> &mut Self {
        self.text.push_str(&format!(
            "{:NAME_WIDTH$}{}\n",
            "",
            one_line(&value.to_string())
        ));
        self
    }

    /// Adds a value without a name under a heading.
    pub fn row(&mut self, value: impl fmt::Display) -> &mut Self {
        self.text.extend(self.heading.take());
        self.text
            .push_str(&format!("{INDENT}{}\n", one_line(&value.to_string())));
        self
    }

    fn line(&mut self, indent: &str, name: &str, value: &str) -> &mut Self {
        if !value.is_empty() {
            // A longer name is still separated from its value by a space.
            let width = NAME_WIDTH - indent.len() - 1;
            self.text.extend(self.heading.take());
            self.text.push_str(&format!(
                "{indent}{:<width$} {}\n",
                format!("{name}:"),
                one_line(value)
            ));
        }
        self
    }

    #[must_use]
    pub fn text(self) -> String {
        self.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_name_does_not_touch_its_value() {
        let mut lines = Lines::new();
        lines
            .top("ID", "x1")
            .heading("Container")
            .under("Capabilities that were dropped", "ALL");
        assert_eq!(
            lines.text(),
            "ID:                 x1\nContainer:\n Capabilities that were dropped: ALL\n"
        );
    }
}
