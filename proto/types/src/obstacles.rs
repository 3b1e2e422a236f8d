//! The layout of an error that lists several obstacles: a heading, and one obstacle in each line.
//!
//! Each stage of a deployment reports its obstacles in this layout, so the errors of several stages can be joined. The
//! text of an obstacle is never interpreted.

const HEADING: &str = "nothing was changed:";

/// Returns the error that lists these obstacles.
#[must_use]
pub fn message(obstacles: &[String]) -> String {
    match obstacles {
        [only] => format!("{HEADING} {only}"),
        _ => format!("{HEADING}\n  {}", obstacles.join("\n  ")),
    }
}

/// Returns the obstacles of a [`message`]. Any other error counts as a list without the heading.
#[must_use]
pub fn of_message(message: &str) -> Vec<String> {
    let list = message.strip_prefix(HEADING).unwrap_or(message);
    let lines = list.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_gives_its_obstacles_back() {
        let obstacles = ["port 80 is in use".to_owned(), "no such network".to_owned()];
        assert_eq!(of_message(&message(&obstacles)), obstacles);
        assert_eq!(of_message(&message(&obstacles[..1])), &obstacles[..1]);
        assert_eq!(of_message("port 80 is in use"), &obstacles[..1]);
    }
}
