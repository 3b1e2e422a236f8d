//! The complete authorization table, checked over real connections. The caller "another worker"
//! makes its calls in the name of a worker. [`super::manager`] tests that this does not give it
//! access to anything of that worker.

use std::fmt::Write;

use expect_test::expect;
use futures_util::StreamExt;
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use muster_manager::api::authorization::{self, AuthorizationLayer};
use muster_types::node::Role;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tonic::{
    Code,
    body::Body,
    transport::{Channel, Endpoint},
};
use tower::{Layer, ServiceExt};

use super::{
    super::HttpService,
    site::{
        ANOTHER_WORKER, DEMOTED, MANAGER, NEW, ORIGIN, PASSED_ON, REMOVED, SESSION, TestPort,
        WORKER, call, name_of, reached, send, soon,
    },
};
use crate::transport::socket;

/// The daemon's local socket, with the authorization layer that stands before its services.
struct Socket {
    channel: Channel,
    _serving: JoinSet<()>,
    _dir: TempDir,
}

impl Socket {
    async fn open() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("muster.sock");
        let listener = socket::bind(&path, None).expect("a socket");
        let mut incoming = listener.incoming().expect("takes connections");
        let service = HttpService::new(AuthorizationLayer::at_socket().layer(reached()));
        let mut serving = JoinSet::new();
        serving.spawn(async move {
            // The socket file is removed with the listener.
            let _listener = listener;
            let mut connections = JoinSet::new();
            while let Some(Ok(stream)) = incoming.next().await {
                let service = service.clone();
                let calls = service_fn(move |request: http::Request<Incoming>| {
                    service.clone().oneshot(request.map(Body::new))
                });
                let served = http2::Builder::new(TokioExecutor::new())
                    .serve_connection(TokioIo::new(stream), calls);
                connections.spawn(served);
            }
        });
        let endpoint =
            Endpoint::from_shared(format!("unix://{}", path.display())).expect("an address");
        let channel = soon("connecting", endpoint.connect())
            .await
            .expect("connects");
        Self {
            channel,
            _serving: serving,
            _dir: dir,
        }
    }
}

#[tokio::test]
async fn every_rpc_by_every_caller() {
    let site = TestPort::start().await;
    let socket = Socket::open().await;
    let channels = [
        ("nobody", site.nobody().await),
        ("other CA", site.channel(&site.foreign())),
        ("expired", site.channel(&site.expired(WORKER).await)),
        (
            "removed",
            site.channel(&site.keeper(REMOVED, Role::Manager)),
        ),
        ("new worker", site.channel(&site.keeper(NEW, Role::Worker))),
        (
            "new manager",
            site.channel(&site.keeper(NEW, Role::Manager)),
        ),
        ("worker", site.channel(&site.keeper(WORKER, Role::Worker))),
        (
            "another worker",
            site.channel(&site.keeper(ANOTHER_WORKER, Role::Worker)),
        ),
        (
            "promoted",
            site.channel(&site.keeper(MANAGER, Role::Worker)),
        ),
        (
            "demoted",
            site.channel(&site.keeper(DEMOTED, Role::Manager)),
        ),
        (
            "manager",
            site.channel(&site.keeper(MANAGER, Role::Manager)),
        ),
        ("local", socket.channel.clone()),
    ];
    let name = name_of(WORKER);
    let in_the_workers_name = [PASSED_ON, (ORIGIN, &name)];
    let mut shown = String::new();
    for rpc in authorization::rpcs() {
        let mut responses = Vec::new();
        for (caller, channel) in &channels {
            let headers = if *caller == "another worker" {
                &in_the_workers_name[..]
            } else {
                &[]
            };
            responses.push((*caller, send(channel, &rpc, headers).await));
        }
        let allowed: Vec<&str> = responses
            .iter()
            .filter(|(name, response)| match response.code() {
                Code::Ok => {
                    assert!(
                        response.message().starts_with("reached"),
                        "{rpc} by {name}: {response}"
                    );
                    true
                }
                Code::Unauthenticated | Code::PermissionDenied => {
                    assert!(
                        response.message().contains("; "),
                        "what to do next: {rpc} by {name}: {response}"
                    );
                    false
                }
                Code::Unavailable if *name == "new manager" => false,
                _ => panic!("{rpc} by {name}: {response}"),
            })
            .map(|(name, _)| *name)
            .collect();
        writeln!(
            shown,
            "{}: {}",
            rpc.trim_start_matches("muster.v1."),
            allowed.join(", ")
        )
        .expect("a string");
    }
    expect![[r#"
        Dispatcher/Session: new worker, new manager, worker, another worker, promoted, demoted, manager
        Dispatcher/FetchFile: new worker, new manager, worker, another worker, promoted, demoted, manager
        Dispatcher/FetchLogin: new worker, new manager, worker, another worker, promoted, demoted, manager
        Dispatcher/FetchCleanup: new worker, new manager, worker, another worker, promoted, demoted, manager
        Dispatcher/FetchProjects: new worker, new manager, worker, another worker, promoted, demoted, manager
        Membership/Join: nobody, manager
        Membership/Renew: expired, new worker, new manager, worker, another worker, promoted, demoted, manager
        Membership/Depart: new worker, new manager, worker, another worker, promoted, demoted, manager
        Membership/NoteClone: new worker, new manager, worker, another worker, promoted, demoted, manager
        Membership/AttachContainer: new worker, new manager, worker, another worker, promoted, demoted, manager
        Membership/DetachContainer: new worker, new manager, worker, another worker, promoted, demoted, manager
        Raft/Append: new manager, demoted, manager
        Raft/Vote: new manager, demoted, manager
        Raft/InstallSnapshot: new manager, demoted, manager
        Raft/Elect: new manager, demoted, manager
        Whereabouts/Tell: new manager, demoted, manager
        NodeContainers/Exec: new manager, demoted, manager
        NodeContainers/Stats: new manager, demoted, manager
        NodeContainers/CleanUp: new manager, demoted, manager
        NodeContainers/ListMounts: new manager, demoted, manager
        Events/NoteExec: new worker, new manager, worker, another worker, promoted, demoted, manager
        Audit/NoteCall: new worker, new manager, worker, another worker, promoted, demoted, manager
        NodeUsage/GetUsage: new manager, demoted, manager
        NodeUsage/GetRecent: new manager, demoted, manager
        NodeVolumeData/Export: new manager, demoted, manager
        NodeVolumeData/Upload: new manager, demoted, manager
        ImageData/FindImage: new worker, new manager, worker, another worker, promoted, demoted, manager
        NodeImages/GetBlob: new worker, new manager, worker, another worker, promoted, demoted, manager
        NodeImages/PutBlob: new manager, demoted, manager
        NodeImages/CopyBlobs: new manager, demoted, manager
        NodeImages/RetainBlobs: new manager, demoted, manager
        NodeImages/IdentifyImages: new manager, demoted, manager
        NodeImages/CopyEngineImage: new manager, demoted, manager
        Doctor/Examine: local
        NodeDoctor/Probe: new worker, new manager, worker, another worker, promoted, demoted, manager
        Local/Init: local
        Local/Join: local
        Local/Leave: local
        Local/Info: local
        Local/Restore: local
        Local/Recover: local
        Local/Unlock: local
        Local/ConnectContainer: local
        Local/DisconnectContainer: local
        Local/PrepareShutdown: local
        Images/List: local
        Images/Load: local
        Images/Pull: local
        Images/Remove: local
        Images/Prune: local
        Images/Describe: local
        Images/CheckLogin: local
        HostEngine/List: local
        HostEngine/Exec: local
        HostEngine/Stats: local
        HostEngine/Logs: local
        HostEngine/Wait: local
        HostEngine/Signal: local
        HostEngine/Remove: local
        HostEngine/Events: local
        HostEngine/CreateVolume: local
        HostEngine/RemoveVolume: local
        HostEngine/RemoveImages: local
        HostEngine/Write: local
        HostEngine/ListVolumes: local
        HostEngine/InspectImage: local
        Access/GetAccess: manager, local
        Access/UpdateAccessSettings: manager, local
        Access/CreateToken: manager, local
        Access/ListTokens: manager, local
        Access/RemoveToken: manager, local
        Access/ConfirmToken: manager, local
        Access/CreateLogin: manager, local
        Access/OpenSession: manager, local
        Access/CloseSession: manager, local
        Access/ListGrants: manager, local
        Access/UpdateGrants: manager, local
        Access/AddWebhook: manager, local
        Access/ListWebhooks: manager, local
        Access/RemoveWebhook: manager, local
        Access/MuteWebhook: manager, local
        Access/TestWebhook: manager, local
        Access/RotateKeys: manager, local
        Audit/ListAudit: manager, local
        Overview/WatchOverview: manager, local
        Overview/CompareRevision: manager, local
        Overview/GetUsage: manager, local
        Jobs/ListJobs: manager, local
        Jobs/StartJob: manager, local
        Jobs/StopJob: manager, local
        Jobs/PauseJob: manager, local
        Jobs/ResumeJob: manager, local
        Jobs/CreateRun: manager, local
        Jobs/KeepRun: manager, local
        ClusterImages/BeginPush: manager, local
        ClusterImages/FinishPush: manager, local
        ClusterImages/ListClusterImages: manager, local
        ClusterImages/RemoveClusterImages: manager, local
        ClusterImages/LocateImages: manager, local
        ImageData/PutBlob: manager, local
        Events/Watch: manager, local
        Containers/Exec: manager, local
        Containers/Stats: manager, local
        Containers/ListMounts: manager, local
        Containers/CleanUp: manager, local
        VolumeData/Export: manager, local
        VolumeData/Upload: manager, local
        Stacks/PlanStack: manager, local
        Stacks/DeployStack: manager, local
        Stacks/ListStacks: manager, local
        Stacks/WatchStack: manager, local
        Stacks/ForgetStack: manager, local
        Stacks/FindProject: manager, local
        Stacks/MoveStack: manager, local
        Routes/ListRoutes: manager, local
        Routes/MoveRoute: manager, local
        Routes/GetRoutingSettings: manager, local
        Routes/UpdateRoutingSettings: manager, local
        Routes/ListCertificates: manager, local
        Routes/AddCertificate: manager, local
        Routes/RemoveCertificate: manager, local
        Routes/RenewCertificate: manager, local
        Routes/GetLocalRoot: manager, local
        Routes/AddDnsZone: manager, local
        Routes/ListDnsZones: manager, local
        Routes/RemoveDnsZone: manager, local
        Routes/AddAddress: manager, local
        Routes/ListAddresses: manager, local
        Routes/RemoveAddress: manager, local
        Volumes/ListVolumes: manager, local
        Volumes/CreateVolume: manager, local
        Volumes/UpdateVolumes: manager, local
        Volumes/DeleteVolume: manager, local
        Volumes/ReplaceVolume: manager, local
        Volumes/PromoteVolume: manager, local
        Volumes/MoveVolume: manager, local
        Volumes/BackUpVolume: manager, local
        Volumes/RestoreVolume: manager, local
        Volumes/RestoreVolumePath: manager, local
        Volumes/BackUpVolumes: manager, local
        Volumes/RestoreStack: manager, local
        Volumes/VerifyVolume: manager, local
        Volumes/GetVolumeOperation: manager, local
        Volumes/CancelVolumeOperation: manager, local
        Volumes/ListBackups: manager, local
        Volumes/ListStackBackups: manager, local
        Volumes/PutBackupStore: manager, local
        Volumes/ListBackupStores: manager, local
        Volumes/DeleteBackupStore: manager, local
        Volumes/ReplaceOriginal: manager, local
        Control/CreateService: manager, local
        Control/UpdateService: manager, local
        Control/RollbackService: manager, local
        Control/PauseRollout: manager, local
        Control/ResumeRollout: manager, local
        Control/PromoteService: manager, local
        Control/RemoveService: manager, local
        Control/GetService: manager, local
        Control/ListServices: manager, local
        Control/WatchService: manager, local
        Control/WatchNode: manager, local
        Control/WatchMoves: manager, local
        Control/ListTasks: manager, local
        Control/ServiceLogs: manager, local
        Control/CreateNetwork: manager, local
        Control/RemoveNetwork: manager, local
        Control/GetNetwork: manager, local
        Control/ListNetworks: manager, local
        Control/CreateFile: manager, local
        Control/UpdateFile: manager, local
        Control/RemoveFile: manager, local
        Control/GetFile: manager, local
        Control/ListFiles: manager, local
        Control/StoreLogin: manager, local
        Control/RemoveLogin: manager, local
        Control/ListLogins: manager, local
        Control/ListProblems: manager, local
        Control/CheckCluster: manager, local
        Control/GetNode: manager, local
        Control/UpdateNode: manager, local
        Control/ListNodes: manager, local
        Control/RemoveNode: manager, local
        Control/GetCluster: manager, local
        Control/UpdateCluster: manager, local
        Control/PreviewServices: manager, local
        Control/PreviewNode: manager, local
        Control/Rebalance: manager, local
        Control/GetJoinToken: manager, local
        Control/RotateCa: manager, local
        Control/GetUnlockKey: manager, local
        Control/Backup: manager, local
    "#]]
    .assert_eq(&shown);
    site.stop().await;
}

#[tokio::test]
async fn a_service_receives_the_callers_identity() {
    let site = TestPort::start().await;
    for (node, role) in [
        (MANAGER, Role::Manager),
        (MANAGER, Role::Worker),
        (WORKER, Role::Worker),
    ] {
        let reply = call(&site.channel(&site.keeper(node, role)), SESSION).await;
        assert_eq!(reply.message(), format!("reached by {node} {role}"));
    }
    let another = site.channel(&site.keeper(ANOTHER_WORKER, Role::Worker));
    let reply = send(&another, SESSION, &[PASSED_ON, (ORIGIN, &name_of(WORKER))]).await;
    assert_eq!(
        reply.message(),
        format!("reached by {ANOTHER_WORKER} worker"),
        "whatever it says of itself"
    );
    let reply = call(&site.nobody().await, "muster.v1.Membership/Join").await;
    assert_eq!(reply.message(), "reached by nobody");
    site.stop().await;
}

#[tokio::test]
async fn a_call_that_is_not_in_the_table_reaches_nothing() {
    let site = TestPort::start().await;
    let manager = site.channel(&site.keeper(MANAGER, Role::Manager));
    for rpc in [
        "muster.v1.Control/Nope",
        "muster.v1.Control",
        "",
        "grpc.reflection.v1.ServerReflection/Any",
    ] {
        assert_eq!(
            call(&manager, rpc).await.code(),
            Code::Unimplemented,
            "{rpc}"
        );
    }
    assert_eq!(call(&manager, SESSION).await.code(), Code::Ok);
    site.stop().await;
}
