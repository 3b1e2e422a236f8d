//! Copies of a task's container, which have its labels.

use bollard::{
    models::{ContainerConfig, ContainerCreateBody},
    query_parameters::{CommitContainerOptionsBuilder, RenameContainerOptions},
};

use bollard::query_parameters::CreateContainerOptions;

use super::*;

#[muster_lab::test(gate(docker))]
async fn a_copy_of_a_container_is_no_task_and_a_renamed_one_stays_one() {
    let bench = DockerHarness::new(&[]).await;
    let client = bench.docker.client().await.unwrap();
    let own = bench.prepared(&bench.assignment(1, |_, _| {})).await;
    let options = CommitContainerOptionsBuilder::new()
        .container(&own.0)
        .repo("copy")
        .tag("1");
    client
        .commit_container(options.build(), ContainerConfig::default())
        .await
        .unwrap();
    let body = ContainerCreateBody {
        image: Some("copy:1".to_owned()),
        ..ContainerCreateBody::default()
    };
    let copy = client
        .create_container(None::<CreateContainerOptions>, body)
        .await
        .unwrap()
        .id;
    client.start_container(&copy, None).await.unwrap();
    let duplicate = ContainerCreateBody {
        image: Some(bench.tag.clone()),
        labels: bench
            .docker
            .inspected(&own.0)
            .await
            .unwrap()
            .config
            .unwrap()
            .labels,
        ..ContainerCreateBody::default()
    };
    client
        .create_container(None::<CreateContainerOptions>, duplicate)
        .await
        .unwrap();
    // An earlier version has kept no record.
    bench.docker.own_containers.remove(&own.0);

    let listed = async || {
        let found = bench.docker.list().await.unwrap();
        found
            .into_iter()
            .map(|found| found.container)
            .collect::<Vec<_>>()
    };
    assert_eq!(listed().await, std::slice::from_ref(&own));
    assert_eq!(bench.docker.foreign(&copy).await.unwrap().rejection, None);

    let name = "renamed".to_owned();
    client
        .rename_container(&own.0, RenameContainerOptions { name })
        .await
        .unwrap();
    assert_eq!(listed().await, std::slice::from_ref(&own));
    let rejection = bench.docker.foreign("renamed").await.unwrap().rejection;
    assert!(rejection.unwrap().contains("is a task of service web"));

    removal::remove(&client, &own).await.unwrap();
    assert_eq!(listed().await, []);
    assert!(!bench.docker.own_containers.contains(&own.0));
}

#[muster_lab::test(full(docker))]
async fn a_task_inherits_no_label_of_another_task() {
    let bench =
        DockerHarness::new(&["LABEL muster.engine-run=earlier muster.isolation-grace-ms=5"]).await;
    let container = bench.prepared(&bench.assignment(1, |_, _| {})).await;
    bench.docker.start(&container).await.expect("it starts");
    assert_eq!(bench.docker.list().await.unwrap()[0].isolation_grace, None);
}
