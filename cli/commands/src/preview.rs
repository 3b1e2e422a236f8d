//! Shows what a dry run would do to tasks.

use muster_proto::v1::{self, TaskEffect};
use muster_types::show::counted;

use crate::{error::Error, format::text::one_line, out::Out, response};

/// Maximum number of lines for the tasks of one service that have the same effect. Longer lists
/// end with the number of the other tasks.
const LINES_MAX: usize = 10;

/// Prints the warnings and the changes of tasks, and that nothing was changed.
pub fn print(response: &v1::PreviewResponse, out: &mut Out) -> Result<(), Error> {
    let preview = response.preview.as_ref();
    let preview = preview.ok_or_else(|| response::missing("the preview"))?;
    for warning in &response.warnings {
        out.warn(&[one_line(warning)]);
    }
    for line in lines(preview) {
        out.line(line)?;
    }
    out.line("dry run: nothing was changed")
}

/// Returns the changes as lines, or one line that there are none.
#[must_use]
pub fn lines(preview: &v1::Preview) -> Vec<String> {
    let services = preview.tasks.chunk_by(|a, b| a.service == b.service);
    let hooks = preview.before_update.iter();
    let hooks = hooks.map(|service| format!("run     before_update of {}", one_line(service)));
    let mut lines: Vec<String> = hooks.chain(services.flat_map(service_lines)).collect();
    if preview.is_partial {
        lines.push("the change is too large to simulate completely; more tasks may change".into());
    } else if lines.is_empty() {
        lines.push("no task changes".into());
    }
    lines
}

/// Returns the lines for the tasks of one service, grouped by effect.
#[must_use]
pub fn service_lines(tasks: &[v1::TaskChange]) -> Vec<String> {
    let mut tasks: Vec<&v1::TaskChange> = tasks.iter().collect();
    tasks.sort_by_key(|task| task.effect);
    let mut lines = Vec::new();
    for alike in tasks.chunk_by(|a, b| a.effect == b.effect) {
        let shown = if alike.len() > LINES_MAX {
            LINES_MAX - 1
        } else {
            alike.len()
        };
        let (shown, others) = alike.split_at(shown);
        let verb = verb(alike[0].effect());
        lines.extend(
            shown
                .iter()
                .map(|task| format!("{verb:<7} {}", detail(task))),
        );
        if let Some(task) = others.first() {
            let more = counted(others.len(), "more task");
            lines.push(format!("{verb:<7} {more} of {}", task.service));
        }
    }
    lines.iter().map(|line| one_line(line)).collect()
}

fn verb(effect: TaskEffect) -> &'static str {
    match effect {
        TaskEffect::Start => "start",
        TaskEffect::Stop => "stop",
        TaskEffect::Replace => "replace",
        TaskEffect::Move => "move",
        TaskEffect::Wait => "wait",
        TaskEffect::Unspecified => "change",
    }
}

fn detail(task: &v1::TaskChange) -> String {
    let name = &task.name;
    match (&task.waiting, &task.from, &task.to) {
        (Some(why), Some(from), _) => format!("{name} (now on {from}): {why}"),
        (Some(why), None, _) => format!("{name}: {why}"),
        (None, Some(from), Some(to)) if from != to => format!("{name} from {from} to {to}"),
        (None, Some(node), _) | (None, None, Some(node)) => format!("{name} on {node}"),
        (None, None, None) => name.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(slot: u32, effect: TaskEffect, from: &str, to: &str) -> v1::TaskChange {
        let node = |name: &str| (!name.is_empty()).then(|| name.to_owned());
        v1::TaskChange {
            service: "web".to_owned(),
            name: format!("web.{slot}"),
            effect: effect.into(),
            from: node(from),
            to: node(to),
            waiting: (effect == TaskEffect::Wait).then(|| "no\x1bnode".to_owned()),
            ..v1::TaskChange::default()
        }
    }

    fn shown(tasks: Vec<v1::TaskChange>, is_partial: bool) -> Vec<String> {
        lines(&v1::Preview {
            tasks,
            is_partial,
            before_update: Vec::new(),
        })
    }

    #[test]
    fn each_effect_has_its_line() {
        let tasks = vec![
            task(1, TaskEffect::Wait, "a", ""),
            task(2, TaskEffect::Move, "a", "b"),
            task(3, TaskEffect::Replace, "a", "a"),
            task(4, TaskEffect::Stop, "b", ""),
            task(5, TaskEffect::Start, "", "b"),
        ];
        let expected = [
            "start   web.5 on b",
            "stop    web.4 on b",
            "replace web.3 on a",
            "move    web.2 from a to b",
            "wait    web.1 (now on a): no node",
        ];
        assert_eq!(shown(tasks, false), expected);
    }

    #[test]
    fn a_long_list_is_summarized() {
        let tasks = (1..=100).map(|slot| task(slot, TaskEffect::Start, "", "a"));
        let lines = shown(tasks.collect(), false);
        assert_eq!(lines.len(), LINES_MAX);
        assert_eq!(lines[LINES_MAX - 1], "start   91 more tasks of web");
    }

    #[test]
    fn only_a_complete_simulation_says_that_nothing_changes() {
        assert_eq!(shown(Vec::new(), false), ["no task changes"]);
        assert!(shown(Vec::new(), true)[0].contains("more tasks may change"));
    }
}
