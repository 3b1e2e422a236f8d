//! Errors and pending reasons of tasks. Tasks with the same text are listed together.

use std::collections::BTreeSet;

use super::text::listed;

/// Maximum number of names in a group. More would add no information.
const NAMES_SHOWN_MAX: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskProblem {
    /// Name of the task, such as `web.1`.
    pub name: String,
    /// Text after the name, such as ` failed` or ` (task 4m5x)`.
    pub detail: String,
    /// The error, or the reason why the task is pending.
    pub text: String,
    /// Lines below the message, such as the task's last output.
    pub left: Vec<String>,
}

/// Joins the names of tasks with the same problem. Groups keep the order of their first tasks.
#[must_use]
pub fn merged(problems: Vec<TaskProblem>) -> Vec<TaskProblem> {
    let mut groups: Vec<Vec<TaskProblem>> = Vec::new();
    let mut known: BTreeSet<(usize, String)> = BTreeSet::new();
    for problem in problems {
        let same = |group: &Vec<TaskProblem>| {
            (&group[0].text, &group[0].left) == (&problem.text, &problem.left)
        };
        let place = groups.iter().position(same).unwrap_or(groups.len());
        if place == groups.len() {
            groups.push(Vec::new());
        }
        if known.insert((place, problem.name.clone())) {
            groups[place].push(problem);
        }
    }
    groups.into_iter().map(one).collect()
}

fn one(group: Vec<TaskProblem>) -> TaskProblem {
    let names: Vec<String> = group.iter().map(|problem| problem.name.clone()).collect();
    let details_differ = group
        .iter()
        .any(|problem| problem.detail != group[0].detail);
    let first = group.into_iter().next().expect("a group begins with one");
    if !details_differ {
        return TaskProblem {
            name: listed(&names, NAMES_SHOWN_MAX),
            ..first
        };
    }
    let name = format!(
        "{}{}, likewise {}",
        first.name,
        first.detail,
        listed(&names[1..], NAMES_SHOWN_MAX)
    );
    TaskProblem {
        name,
        detail: String::new(),
        ..first
    }
}

/// Returns lines such as `  web.1 (task 4m5x): exit code 3`, each followed by the task's evidence.
#[must_use]
pub fn indented(problems: Vec<TaskProblem>) -> String {
    let lines = merged(problems).into_iter().map(
        |TaskProblem {
             name,
             detail,
             text,
             left,
         }| {
            let left: String = left.iter().map(|line| format!("\n    {line}")).collect();
            format!("\n  {name}{detail}: {text}{left}")
        },
    );
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_problem_is_reported_once() {
        let problem = |slot: u32, detail: &str, text: &str| TaskProblem {
            name: format!("web.{slot}"),
            detail: detail.to_owned(),
            text: text.to_owned(),
            left: Vec::new(),
        };
        let waiting = (1..=6).map(|slot| problem(slot, "", "no node")).collect();
        assert_eq!(
            indented(waiting),
            "\n  web.1, web.2, web.3, web.4 and 2 more: no node"
        );
        let failed = vec![
            problem(1, " (task t1)", "no such image"),
            problem(2, " (task t2)", "exit code 3"),
            problem(3, " (task t3)", "no such image"),
            problem(1, " (task t4)", "no such image"),
        ];
        assert_eq!(
            indented(failed),
            "\n  web.1 (task t1), likewise web.3: no such image\n  web.2 (task t2): exit code 3"
        );
    }
}
