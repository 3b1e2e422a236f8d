//! Status messages of long work on images and volumes. A terminal shows the latest one. Files get one line for
//! each step, without percentages.

use crate::{
    format::text::one_line,
    out::{Out, Screen},
};

#[derive(Debug, Default)]
pub(crate) struct Progress {
    step: String,
}

impl Progress {
    /// Shows a message such as `pulling web:1 (40 %)`.
    pub(crate) fn show(&mut self, message: &str, out: &mut Out) {
        let message = one_line(message);
        match out.screen {
            Screen::Terminal => out.show_live(&[message]),
            Screen::Lines => {
                let step = match message.rsplit_once(" (") {
                    Some((step, rest)) if rest.ends_with(" %)") => step,
                    Some(_) | None => &message,
                };
                if step != self.step {
                    out.note(step);
                    step.clone_into(&mut self.step);
                }
            }
        }
    }

    /// Removes the latest message from a terminal.
    pub(crate) fn end(self, out: &mut Out) {
        if out.screen == Screen::Terminal {
            out.show_live(&[]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_gets_each_step_once() {
        let (mut out, _, stderr) = Out::captured();
        let mut progress = Progress::default();
        for message in [
            "pulling a",
            "pulling a (5 %)",
            "pulling a (9 %)",
            "unpacking (a)",
        ] {
            progress.show(message, &mut out);
        }
        progress.end(&mut out);
        assert_eq!(stderr.text(), "pulling a\nunpacking (a)\n");
    }
}
