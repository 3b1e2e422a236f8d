//! The rejection of clients before version 0.3, practices that a cluster requires, and content with placeholders.

use muster_proto::v1;
use muster_types::{
    cluster::ClusterSpec,
    file::{FileKind, FileMount, FileSpec},
    practice::Practice,
};
use tonic::Code;

use crate::{
    agent::Agent,
    bench::{Bench, replicated, soon},
};

async fn require(bench: &mut Bench, required: Option<v1::RequiredPractices>) -> ClusterSpec {
    let known = bench.control.get_cluster(v1::GetClusterRequest {}).await;
    let known = known.expect("a cluster").into_inner();
    let mut spec = known.spec.expect("settings");
    spec.required = required;
    let request = v1::UpdateClusterRequest {
        version: known.version,
        spec: Some(spec),
    };
    let updated = soon("update", bench.control.update_cluster(request)).await;
    updated.expect("updated");
    let known = bench.control.get_cluster(v1::GetClusterRequest {}).await;
    let spec = known.expect("a cluster").into_inner().spec;
    spec.expect("settings").try_into().expect("a spec")
}

#[tokio::test]
async fn new_services_follow_the_required_practices() {
    let mut bench = Bench::start().await;
    bench
        .create(&replicated("old", "app", 1))
        .await
        .expect("no rule yet");
    let required = v1::RequiredPractices {
        practices: vec![v1::Practice::PinnedImages.into()],
    };
    require(&mut bench, Some(required)).await;
    // A client that does not know the setting keeps it.
    let spec = require(&mut bench, None).await;
    assert_eq!(spec.required, [Practice::PinnedImages].into());

    let rejected = bench.create(&replicated("new", "app", 1)).await;
    let rejected = rejected.expect_err("an image without a version");
    assert_eq!(rejected.code(), Code::FailedPrecondition);
    assert!(
        rejected
            .message()
            .contains("service new breaks pinned-images"),
        "{rejected:?}"
    );
    bench
        .create(&replicated("new", "app:1", 1))
        .await
        .expect("it has a version");
    bench
        .update(&replicated("old", "app", 3), false)
        .await
        .expect("scaled");
    let mut changed = replicated("old", "app", 3);
    changed.task.container.env.push("A=1".to_owned());
    let rejected = bench.update(&changed, false).await.expect_err("a change");
    assert_eq!(rejected.code(), Code::FailedPrecondition);
    bench.stop().await;
}

#[tokio::test]
async fn a_command_line_before_the_previous_release_cannot_update_a_service() {
    let mut bench = Bench::start().await;
    let mut spec = replicated("web", "app:1", 1);
    spec.task.container.options.tty = true;
    bench.create(&spec).await.expect("created");
    let current = bench.service("web").await.expect("the service");
    let request = v1::UpdateServiceRequest {
        id: current.id,
        version: current.version,
        spec: Some((&replicated("web", "app:1", 2)).into()),
        resolve_image: false,
        names_files: true,
        settings: muster_proto::SETTINGS_GENERATION - 1,
        login: None,
    };
    let updated = soon("update", bench.control.update_service(request)).await;
    let rejected = updated.expect_err("it would drop the settings that it does not know");
    assert!(
        rejected.message().contains("upgrade it to version 0.3"),
        "{rejected:?}"
    );
    bench.stop().await;
}

#[tokio::test]
async fn placeholders_in_content_get_the_values_of_the_task() {
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    let creation = |kind, name: &str, content: &str| v1::CreateFileRequest {
        spec: Some(
            (&FileSpec {
                kind,
                name: name.to_owned(),
                labels: Default::default(),
                has_placeholders: kind == FileKind::Config,
            })
                .into(),
        ),
        content: Some(v1::FileContent {
            bytes: content.as_bytes().to_vec(),
        }),
    };
    let unknown = creation(FileKind::Config, "site", "{{range .Items}}a{{end}}");
    let rejected = soon("create", bench.control.create_file(unknown)).await;
    assert_eq!(
        rejected.expect_err("no value").code(),
        Code::InvalidArgument
    );
    let site = r#"{{.Service.Name}}.{{.Task.Slot}} {{env "CITY"}} {{secret "db"}}"#;
    for request in [
        creation(FileKind::Secret, "db", "geheim"),
        creation(FileKind::Config, "site", site),
    ] {
        let created = soon("create", bench.control.create_file(request)).await;
        created.expect("created");
    }
    // The node describes that it knows such files with the first heartbeat after that.
    agent.heartbeat(1, None).await;
    let mut spec = replicated("web", "app:1", 1);
    spec.task.container.env = vec!["CITY=Kiel".to_owned()];
    spec.task.container.files = vec![
        FileMount::new(FileKind::Secret, "db"),
        FileMount::new(FileKind::Config, "site"),
    ];
    bench.create(&spec).await.expect("created");
    let is_assigned = |agent: &Agent| !agent.assigned.is_empty();
    agent.receive_until("an assignment", is_assigned).await;
    let task = agent.assigned.values().next().expect("a task").clone();
    let files = task.spec.unwrap().container.unwrap().files;
    assert!(!files[0].has_placeholders && files[1].has_placeholders);
    let request = v1::FetchFileRequest {
        task_id: task.task_id,
        pin: files[1].pin.clone(),
    };
    let response = soon("fetch", bench.dispatcher().fetch_file(request)).await;
    let content = response.expect("fetched").into_inner().content;
    assert_eq!(content.expect("content").bytes, b"web.1 Kiel geheim");
    bench.stop().await;
}
