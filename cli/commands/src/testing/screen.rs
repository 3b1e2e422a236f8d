//! A terminal that understands the control codes of live lines.

/// Returns the text on the screen after `written` was sent to it.
pub(crate) fn after(written: &str) -> String {
    let mut lines = vec![String::new()];
    let mut row = 0;
    let mut rest = written;
    while let Some(next) = rest.chars().next() {
        if let Some((up, behind)) = rest
            .strip_prefix("\x1b[")
            .and_then(|code| code.split_once('A'))
            && let Ok(up) = up.parse::<usize>()
        {
            row -= up;
            // `\r\x1b[J` always follows. It moves to the beginning of the line and erases the rest
            // of the screen.
            lines.truncate(row);
            lines.push(String::new());
            rest = behind
                .strip_prefix("\r\x1b[J")
                .expect("the lines are erased as a whole");
            continue;
        }
        match next {
            '\n' => {
                row += 1;
                if lines.len() == row {
                    lines.push(String::new());
                }
            }
            other => lines[row].push(other),
        }
        rest = &rest[next.len_utf8()..];
    }
    lines.join("\n")
}
