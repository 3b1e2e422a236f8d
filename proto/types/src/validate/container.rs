//! The container of a task.

mod capability;
mod engine_options;
mod environment;
mod identity;
mod names;
mod ulimit;

use super::{
    LIST_MAX, Result, TASK_WAIT_MAX, ValidationError, at_most, count, files, health, labels,
    mounts, no_zero_byte,
};
use crate::{
    container::ContainerSpec,
    parse::{self, QuotedInput, image::is_digest},
    pin::ImagePin,
    placeholder::PlaceholderValues,
};

pub(super) use environment::placeholders as placeholders_of_environment;

pub(super) fn check(container: &ContainerSpec, example: &PlaceholderValues<'_>) -> Result {
    let ContainerSpec {
        labels,
        env,
        mounts,
        cap_add,
        cap_drop,
        ulimits,
        stop_signal,
        stop_grace_period,
        options,
        // Every value is valid.
        read_only: _,
        init: _,
        no_new_privileges: _,
        // The checks that take the whole container cover these.
        image: _,
        pin: _,
        entrypoint: _,
        args: _,
        workdir: _,
        user: _,
        hostname: _,
        health: _,
        health_timing: _,
        checks: _,
        hosts: _,
        dns: _,
        files: _,
    } = container;
    image(container)?;
    labels::check("task.container.labels", "container", labels)?;
    labels::none_reserved("task.container.labels", labels)?;
    command(container)?;
    environment::check(env)?;
    identity::check(container, example)?;
    mounts::check(mounts, example)?;
    files::check_mounts(container)?;
    capability::check("task.container.cap_add", cap_add)?;
    capability::check("task.container.cap_drop", cap_drop)?;
    ulimit::check(ulimits)?;
    names::check(container)?;
    engine_options::check(options)?;
    if let Some(signal) = stop_signal {
        parse::signal(signal).map_err(|error| ValidationError {
            field: "task.container.stop_signal".to_owned(),
            text: error.to_string(),
        })?;
    }
    at_most(
        "task.container.stop_grace_period_ms",
        "stop grace period",
        *stop_grace_period,
        TASK_WAIT_MAX,
    )?;
    health::check(container)
}

fn image(container: &ContainerSpec) -> Result {
    let field = "task.container.image";
    if container.image.is_empty() {
        return Err(ValidationError::new(
            field,
            "the service has no image",
            "name one, like app:1.0",
        ));
    }
    parse::image(&container.image).map_err(|error| ValidationError {
        field: field.to_owned(),
        text: error.to_string(),
    })?;
    match &container.pin {
        Some(ImagePin::Digest(digest) | ImagePin::LocalId(digest) | ImagePin::Cluster(digest))
            if !is_digest(digest) =>
        {
            Err(ValidationError::new(
                "task.container.pin",
                format!(
                    "the image is pinned to {}, which is not a digest",
                    QuotedInput(digest)
                ),
                "leave the pin to the cluster",
            ))
        }
        Some(_) | None => Ok(()),
    }
}

fn command(container: &ContainerSpec) -> Result {
    count(
        "task.container.entrypoint",
        "words in the entrypoint",
        container.entrypoint.len(),
        LIST_MAX,
    )?;
    count(
        "task.container.args",
        "arguments",
        container.args.len(),
        LIST_MAX,
    )?;
    no_zero_byte(
        "task.container.entrypoint",
        "entrypoint",
        container.entrypoint.iter().map(String::as_str),
    )?;
    no_zero_byte(
        "task.container.args",
        "argument",
        container.args.iter().map(String::as_str),
    )?;
    match container.entrypoint.as_slice() {
        [executable, _, ..] if executable.is_empty() => Err(ValidationError::new(
            "task.container.entrypoint",
            "the entrypoint has arguments but no executable",
            "name an executable, or leave the arguments out",
        )),
        _ => Ok(()),
    }
}
