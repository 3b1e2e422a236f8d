//! Turns the colours of a terminal into classes. The content security policy allows no inline styles.

use maud::{Markup, Render, html};
use vt100::Color;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TextStyle {
    pub(crate) foreground: Color,
    pub(crate) background: Color,
    pub(crate) is_bold: bool,
    pub(crate) is_underlined: bool,
    pub(crate) is_inverse: bool,
}

/// Returns the nearest of the eight basic colours.
fn basic(color: Color) -> Option<u8> {
    let channels = match color {
        Color::Default => return None,
        Color::Idx(index @ 0..16) => return Some(index % 8),
        Color::Idx(grey @ 232..) => [(grey - 232) * 10; 3],
        Color::Idx(cube) => [36, 6, 1].map(|place| (cube - 16) / place % 6 * 51),
        Color::Rgb(red, green, blue) => [red, green, blue],
    };
    Some(
        channels
            .into_iter()
            .zip([1, 2, 4])
            .filter(|(level, _)| *level >= 128)
            .map(|(_, bit)| bit)
            .sum(),
    )
}

impl TextStyle {
    pub(crate) fn span(self, text: impl Render) -> Markup {
        html! { @if self == Self::default() { (text) } @else {
            span.bold[self.is_bold].underlined[self.is_underlined].inverse[self.is_inverse]
                data-fg=[basic(self.foreground)] data-bg=[basic(self.background)] { (text) }
        } }
    }

    /// Applies an escape sequence of a log line. Only foreground colours and bold have an effect.
    pub(crate) fn apply(&mut self, sequence: &str) {
        let parameters = sequence
            .strip_prefix("\x1b[")
            .and_then(|rest| rest.strip_suffix('m'));
        let mut codes = parameters
            .into_iter()
            .flat_map(|codes| codes.split(';'))
            .map(|code| code.parse::<u8>().unwrap_or(0));
        while let Some(code) = codes.next() {
            let mut next = || codes.next().unwrap_or(0);
            match code {
                0 => *self = Self::default(),
                1 | 22 => self.is_bold = code == 1,
                30..=37 | 90..=97 => self.foreground = Color::Idx(code % 10),
                39 => self.foreground = Color::Default,
                38 | 48 => {
                    let color = if next() == 5 {
                        Color::Idx(next())
                    } else {
                        Color::Rgb(next(), next(), next())
                    };
                    self.foreground = if code == 38 { color } else { self.foreground };
                }
                _ => {}
            }
        }
    }
}
