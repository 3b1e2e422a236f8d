//! Docker Engine at the usual socket: that of the sandbox, or for a benchmark that of the machine.

use std::{collections::HashMap, path::Path};

use bollard::{
    Docker,
    query_parameters::{
        ListContainersOptionsBuilder, ListImagesOptionsBuilder, RemoveContainerOptions,
        RemoveImageOptions, RemoveVolumeOptions,
    },
};
use muster_demo::image;
use muster_lab::docker::{DockerEngine, SOCKET};

use super::{Container, RunInterval, block_on};

/// Removes an image with all its names.
const FORCED: Option<RemoveImageOptions> = Some(RemoveImageOptions {
    force: true,
    noprune: false,
    platforms: None,
});

async fn docker() -> Docker {
    image::connect(Path::new(SOCKET))
        .await
        .expect("a client for the engine")
}

/// Gives the engine of a test host an image of the demo app. It has the same id on every host.
pub fn make_image_in(engine: &DockerEngine, name: &str) {
    block_on(async { image::build(&image::connect(&engine.socket()).await?, name).await })
        .expect("an image of the demo app");
}

pub(super) fn make_image(name: &str) {
    block_on(async { image::build(&docker().await, name).await })
        .expect("an image of the demo app");
}

pub(super) fn remove_image(name: &str) -> Result<(), String> {
    let removed = block_on(async { docker().await.remove_image(name, FORCED, None).await });
    removed.map(drop).map_err(|error| error.to_string())
}

pub(super) fn image_id(name: &str) -> Option<String> {
    let found = block_on(async { docker().await.inspect_image(name).await });
    found.ok().and_then(|image| image.id)
}

pub(super) fn remove_volume(name: &str) {
    let options = None::<RemoveVolumeOptions>;
    // Errors are ignored, because a failed test may not have created the volume.
    drop(block_on(async {
        docker().await.remove_volume(name, options).await
    }));
}

pub(super) fn containers(cluster: &str) -> Vec<Container> {
    let filters = HashMap::from([(
        "label".to_owned(),
        vec![format!("muster.cluster={cluster}")],
    )]);
    let options = ListContainersOptionsBuilder::new()
        .all(true)
        .filters(&filters)
        .build();
    let found = block_on(async { docker().await.list_containers(Some(options)).await });
    let found = found.expect("the engine lists containers").into_iter();
    let containers = found.map(|container| Container {
        id: container.id.unwrap_or_default(),
        state: container
            .state
            .map(|state| state.to_string())
            .unwrap_or_default(),
        image_id: container.image_id.unwrap_or_default(),
        task: container
            .labels
            .unwrap_or_default()
            .remove("muster.task")
            .unwrap_or_default(),
    });
    containers.collect()
}

pub(super) fn describe(id: &str) -> Option<serde_json::Value> {
    let found = block_on(async { docker().await.inspect_container(id, None).await });
    Some(serde_json::to_value(found.ok()?).expect("an inspected container is JSON"))
}

pub(super) fn process(id: &str) -> Option<u32> {
    let process = describe(id)?["State"]["Pid"].as_u64()?;
    u32::try_from(process).ok().filter(|process| *process > 0)
}

pub(super) fn ran(id: &str) -> Option<RunInterval> {
    let state = &describe(id)?["State"];
    let time = |field: &str| {
        let at = state[field].as_str()?;
        (!at.starts_with("0001")).then(|| sortable(at))
    };
    let until = if state["Running"] == true {
        None
    } else {
        time("FinishedAt")
    };
    time("StartedAt").map(|from| RunInterval { from, until })
}

/// Pads the fraction of a second, because the engine omits trailing zeros.
fn sortable(at: &str) -> String {
    let at = at.trim_end_matches('Z');
    let (second, fraction) = at.split_once('.').unwrap_or((at, ""));
    format!("{second}.{fraction:0<9}")
}

pub(crate) fn remove_containers(cluster: &str) {
    for container in containers(cluster) {
        let options = RemoveContainerOptions {
            force: true,
            v: true,
            ..RemoveContainerOptions::default()
        };
        // Errors are ignored, because this may be the cleanup of a failed test.
        drop(block_on(async {
            let docker = docker().await;
            docker.remove_container(&container.id, Some(options)).await
        }));
    }
}

/// Removes all images of a name, with any tag or digest.
pub(crate) fn remove_repository(repository: &str) {
    block_on(async {
        let docker = docker().await;
        let filters = HashMap::from([("reference".to_owned(), vec![repository.to_owned()])]);
        let options = ListImagesOptionsBuilder::new().filters(&filters).build();
        for image in docker.list_images(Some(options)).await.unwrap_or_default() {
            // Errors are ignored, because this may be the cleanup of a failed test.
            drop(docker.remove_image(&image.id, FORCED, None).await);
        }
    });
}
