//! A deployment that another one overtakes while it waits for the registry.

use muster_proto::v1::{
    self, deploy_stack_request::Target, stack_revision, stack_spec::ResolveImages,
};
use muster_types::file::FileKind;
use tonic::{Code, Status};

use crate::{
    bench::{Bench, replicated, soon},
    files::creation,
};

/// Returns whether the stack was unchanged.
async fn deploy(bench: &Bench, password: &str) -> Result<bool, Status> {
    let secret = creation(FileKind::Secret, "shop_db", password.as_bytes());
    let spec = v1::StackSpec {
        services: vec![v1::StackService {
            spec: Some((&replicated("shop_web", "app:1", 0)).into()),
            ..Default::default()
        }],
        files: vec![v1::StackFile {
            spec: secret.spec,
            content: secret.content,
            keeps_content: false,
        }],
        resolve_images: ResolveImages::Always.into(),
        ..Default::default()
    };
    let request = v1::DeployStackRequest {
        stack: "shop".to_owned(),
        target: Some(Target::Spec(spec)),
        restore_secrets: false,
    };
    let begun = bench.stacks().deploy_stack(request).await?.into_inner();
    let request = v1::WatchStackRequest {
        stack: "shop".to_owned(),
        revision: begun.revision,
    };
    let mut progress = bench.stacks().watch_stack(request).await?.into_inner();
    let mut status = None;
    while let Some(response) = soon("progress", progress.message()).await? {
        status = response.revision.map(|revision| revision.status());
    }
    assert_eq!(status, Some(stack_revision::Status::Deployed));
    Ok(begun.unchanged)
}

#[tokio::test]
async fn an_overtaken_deployment_is_aborted_and_can_be_repeated() {
    let bench = Bench::start().await;
    let mut outcomes = Vec::new();
    // Both deployments create the secret, and then both change it.
    for (slow, fast) in [("one", "two"), ("three", "four")] {
        let registry = bench.host.delay_query();
        let overtake = async {
            soon("the query", registry.wait()).await;
            deploy(&bench, fast).await.expect("the fast deployment");
            registry.wait().await;
        };
        let (overtaken, ()) = tokio::join!(deploy(&bench, slow), overtake);
        outcomes.push(overtaken.map_err(|status| status.code()));
        assert!(!deploy(&bench, slow).await.expect("the repetition"));
    }
    assert_eq!(outcomes, [Err(Code::Aborted); 2]);
    bench.stop().await;
}
