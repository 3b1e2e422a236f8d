//! The result of a dry run as JSON. It hides the same values as the text of the plan.

use muster_proto::v1::{
    self, TaskEffect,
    stack_change::{Kind, Operation},
};
use serde_json::{Value, json};

use super::{clients, plan};
use crate::{commands::stack::review::Review, error::Error, spec::difference};

/// Returns the result of a dry run whose obstacles have prevented a plan.
pub(in crate::commands::stack) fn without_plan(stack: &str, review: &Review) -> Value {
    json!({
        "Stack": stack,
        "ReturnsTo": null,
        "Changes": null,
        "Tasks": null,
        "Notes": [],
        "Warnings": review.warnings(),
        "Obstacles": review.all_obstacles(),
    })
}

pub(super) fn with_plan(
    stack: &str,
    stack_plan: &v1::StackPlan,
    client_notes: &[String],
    review: &Review,
) -> Result<Value, Error> {
    let preview = stack_plan.tasks.clone().unwrap_or_default();
    let mut changes = Vec::new();
    for change in &stack_plan.changes {
        changes.push(of_change(change, &preview)?);
    }
    let tasks: Vec<Value> = preview.tasks.iter().map(of_task).collect();
    let mut value = without_plan(stack, review);
    value["ReturnsTo"] = json!(stack_plan.returns_to);
    value["Changes"] = json!(changes);
    value["Tasks"] = json!(tasks);
    value["Notes"] = json!(plan::notes(stack_plan, client_notes));
    Ok(value)
}

fn of_change(change: &v1::StackChange, preview: &v1::Preview) -> Result<Value, Error> {
    let before = plan::decode_spec(change.before.as_ref())?;
    let after = plan::decode_spec(change.after.as_ref())?;
    let mut settings = Vec::new();
    let mut client_effects = Vec::new();
    if let Some(before) = &before
        && let Some(after) = &after
    {
        for setting in difference::differences(before, after) {
            settings.push(json!({
                "Key": setting.key,
                "Change": setting.kind.name(),
                "Before": setting.before,
                "After": setting.after,
            }));
        }
        let replaced_tasks = preview
            .tasks
            .iter()
            .filter(|task| task.service == change.name && plan::replaces_existing_task(task))
            .count();
        for effect in clients::effects(before, after, replaced_tasks, change.stops_first) {
            client_effects.push(json!({"Effect": effect.name(), "Text": effect.to_string()}));
        }
    }
    let runs_hook = change.kind() == Kind::Service && preview.before_update.contains(&change.name);
    Ok(json!({
        "Kind": plan::noun(change.kind()),
        "Name": change.name,
        "Operation": operation_name(change.operation()),
        "Image": after.as_ref().map(|spec| &spec.task.container.image),
        "RunsBeforeUpdate": runs_hook,
        "Settings": settings,
        "Clients": client_effects,
    }))
}

fn operation_name(operation: Operation) -> &'static str {
    match operation {
        Operation::Create => "create",
        Operation::Update | Operation::NewContent | Operation::Restore => "change",
        Operation::Restart => "restart",
        Operation::Keep | Operation::KeepUnsettled => "keep",
        Operation::Vacate | Operation::Remove => "remove",
        Operation::Unspecified => "unknown",
    }
}

fn of_task(task: &v1::TaskChange) -> Value {
    let effect = match task.effect() {
        TaskEffect::Start => "start",
        TaskEffect::Stop => "stop",
        TaskEffect::Replace => "replace",
        TaskEffect::Move => "move",
        TaskEffect::Wait => "wait",
        TaskEffect::Unspecified => "unknown",
    };
    json!({
        "Service": task.service,
        "Name": task.name,
        "Effect": effect,
        "From": task.from,
        "To": task.to,
        "Waiting": task.waiting,
    })
}
