//! Lines at the bottom of a terminal that change while a command waits. They are always drawn
//! together, so all of them show the same moment.
//!
//! The cursor stays at the beginning of the line below them. Text that the terminal itself echoes
//! there, such as `^C`, moves no line and is erased by the next drawing.

use console::truncate_str;

/// Number of characters inside the brackets of a bar.
pub const BAR_WIDTH: usize = 30;

/// The lines on the screen.
#[derive(Debug, Default)]
pub struct LiveDisplay(Vec<String>);

/// The size of a terminal in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TerminalSize {
    pub rows: usize,
    pub columns: usize,
}

impl LiveDisplay {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the string that replaces the present lines with `lines`. Each line is cut to the width
    /// of the terminal. Lines beyond its height are left out, because lines that have scrolled away
    /// cannot be erased.
    #[must_use]
    pub fn replace(&mut self, lines: &[String], size: TerminalSize) -> String {
        // Keep the last column free. Terminals differ in whether a full line wraps.
        let columns = size.columns.saturating_sub(1);
        let shown = lines.iter().take(size.rows.saturating_sub(1));
        let erased = self.erase();
        self.0 = shown
            .map(|line| truncate_str(line, columns, "…").into_owned())
            .collect();
        erased + &self.draw()
    }

    /// Returns the string that erases the lines. They can be drawn again.
    #[must_use]
    pub fn erase(&self) -> String {
        match self.0.len() {
            0 => String::new(),
            up => format!("\x1b[{up}A\r\x1b[J"),
        }
    }

    #[must_use]
    pub fn draw(&self) -> String {
        self.0.iter().map(|line| format!("{line}\n")).collect()
    }

    /// Keeps the lines on the screen. Later output follows below them.
    pub fn leave(&mut self) {
        self.0.clear();
    }
}

/// Returns a bar such as `[=====>    ]`.
#[must_use]
pub fn bar(done: usize, of: usize, width: usize) -> String {
    let filled = (width * done.min(of)).checked_div(of).unwrap_or(width);
    let head = if filled > 0 && filled < width {
        ">"
    } else {
        ""
    };
    format!("[{:<width$}]", "=".repeat(filled) + head)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: TerminalSize = TerminalSize {
        rows: 4,
        columns: 10,
    };

    fn lines(lines: &[&str]) -> Vec<String> {
        lines.iter().map(|line| (*line).to_owned()).collect()
    }

    #[test]
    fn lines_are_replaced_as_a_whole() {
        let mut live = LiveDisplay::default();
        assert_eq!(live.replace(&lines(&["one", "two"]), SIZE), "one\ntwo\n");
        assert_eq!(
            live.replace(&lines(&["three"]), SIZE),
            "\x1b[2A\r\x1b[Jthree\n"
        );
        live.leave();
        assert_eq!(live.replace(&lines(&["four"]), SIZE), "four\n");
    }

    #[test]
    fn lines_that_do_not_fit_the_terminal_are_cut() {
        let drawn = LiveDisplay::default().replace(&lines(&["0123456789", "a", "b", "c"]), SIZE);
        assert_eq!(drawn, "01234567…\na\nb\n");
    }

    #[test]
    fn bars() {
        assert_eq!(
            [0, 1, 3, 4].map(|done| bar(done, 4, 8)),
            ["[        ]", "[==>     ]", "[======> ]", "[========]"]
        );
        assert_eq!(bar(0, 0, 2), "[==]");
    }
}
