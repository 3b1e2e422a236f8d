//! Tests that the table is complete, and shows its decisions. The tests of the port check that the
//! table is enforced on a real connection.

use std::{collections::BTreeSet, fmt::Write, fs, path::Path};

use expect_test::expect;
use futures_util::future::BoxFuture;
use muster_ca::{InvalidCertificate, PeerIdentity, PresentedCertificate};
use muster_types::{
    id::{ClusterId, NodeId},
    node::Role,
    time::Timestamp,
};

use super::{Caller, MemberList, RELAY, decide, rpcs};
use crate::api::authorization::NodeMembership;

const NODE: NodeId = NodeId::from_bits(1);

/// Every method of every service in the .proto files, as `<service>/<method>`.
fn methods() -> BTreeSet<String> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto/proto/muster/v1");
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(dir).expect("the .proto files") {
        let text = fs::read_to_string(entry.expect("an entry").path()).expect("a .proto file");
        let mut service = None;
        for line in text.lines().map(str::trim) {
            let mut words = line
                .split(|c: char| !c.is_alphanumeric())
                .filter(|word| !word.is_empty());
            match (words.next(), words.next()) {
                (Some("service"), Some(name)) => service = Some(name.to_owned()),
                (Some("rpc"), Some(name)) => {
                    found.insert(format!(
                        "muster.v1.{}/{name}",
                        service.as_deref().expect("in a service")
                    ));
                }
                _ => {}
            }
        }
    }
    found
}

#[test]
fn every_method_has_one_row_and_every_row_a_method() {
    let rows: Vec<String> = rpcs().collect();
    let listed: BTreeSet<String> = rows.iter().cloned().collect();
    assert_eq!(rows.len(), listed.len(), "a row stands twice");
    assert_eq!(listed, methods());
}

#[test]
fn each_method_lists_its_allowed_callers() {
    let callers = [
        ("nobody", Caller::Nobody),
        (
            "other CA",
            Caller::Invalid(InvalidCertificate::OtherAuthority),
        ),
        ("expired", Caller::Expired(NODE)),
        ("not yet valid", Caller::NotYetValid(NODE)),
        ("removed", Caller::Removed(NODE)),
        (
            "new worker",
            Caller::Unlisted {
                node: NODE,
                role: Role::Worker,
            },
        ),
        (
            "new manager",
            Caller::Unlisted {
                node: NODE,
                role: Role::Manager,
            },
        ),
        ("worker", Caller::Worker(NODE)),
        ("demoted", Caller::Demoted(NODE)),
        ("manager", Caller::Manager(NODE)),
        ("local", Caller::Local),
    ];
    let mut shown = String::new();
    for rpc in methods().into_iter().chain([RELAY.to_owned()]) {
        let allowed: Vec<&str> = callers
            .iter()
            .filter(|(_, caller)| decide(&rpc, *caller).is_ok())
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
        Access/AddWebhook: manager, local
        Access/CloseSession: manager, local
        Access/ConfirmToken: manager, local
        Access/CreateLogin: manager, local
        Access/CreateToken: manager, local
        Access/GetAccess: manager, local
        Access/ListGrants: manager, local
        Access/ListTokens: manager, local
        Access/ListWebhooks: manager, local
        Access/MuteWebhook: manager, local
        Access/OpenSession: manager, local
        Access/RemoveToken: manager, local
        Access/RemoveWebhook: manager, local
        Access/RotateKeys: manager, local
        Access/TestWebhook: manager, local
        Access/UpdateAccessSettings: manager, local
        Access/UpdateGrants: manager, local
        Audit/ListAudit: manager, local
        Audit/NoteCall: new worker, new manager, worker, demoted, manager
        ClusterImages/BeginPush: manager, local
        ClusterImages/FinishPush: manager, local
        ClusterImages/ListClusterImages: manager, local
        ClusterImages/LocateImages: manager, local
        ClusterImages/RemoveClusterImages: manager, local
        Containers/CleanUp: manager, local
        Containers/Exec: manager, local
        Containers/ListMounts: manager, local
        Containers/Stats: manager, local
        Control/Backup: manager, local
        Control/CheckCluster: manager, local
        Control/CreateFile: manager, local
        Control/CreateNetwork: manager, local
        Control/CreateService: manager, local
        Control/GetCluster: manager, local
        Control/GetFile: manager, local
        Control/GetJoinToken: manager, local
        Control/GetNetwork: manager, local
        Control/GetNode: manager, local
        Control/GetService: manager, local
        Control/GetUnlockKey: manager, local
        Control/ListFiles: manager, local
        Control/ListLogins: manager, local
        Control/ListNetworks: manager, local
        Control/ListNodes: manager, local
        Control/ListProblems: manager, local
        Control/ListServices: manager, local
        Control/ListTasks: manager, local
        Control/PauseRollout: manager, local
        Control/PreviewNode: manager, local
        Control/PreviewServices: manager, local
        Control/PromoteService: manager, local
        Control/Rebalance: manager, local
        Control/RemoveFile: manager, local
        Control/RemoveLogin: manager, local
        Control/RemoveNetwork: manager, local
        Control/RemoveNode: manager, local
        Control/RemoveService: manager, local
        Control/ResumeRollout: manager, local
        Control/RollbackService: manager, local
        Control/RotateCa: manager, local
        Control/ServiceLogs: manager, local
        Control/StoreLogin: manager, local
        Control/UpdateCluster: manager, local
        Control/UpdateFile: manager, local
        Control/UpdateNode: manager, local
        Control/UpdateService: manager, local
        Control/WatchMoves: manager, local
        Control/WatchNode: manager, local
        Control/WatchService: manager, local
        Dispatcher/FetchCleanup: new worker, new manager, worker, demoted, manager
        Dispatcher/FetchFile: new worker, new manager, worker, demoted, manager
        Dispatcher/FetchLogin: new worker, new manager, worker, demoted, manager
        Dispatcher/FetchProjects: new worker, new manager, worker, demoted, manager
        Dispatcher/Session: new worker, new manager, worker, demoted, manager
        Doctor/Examine: local
        Events/NoteExec: new worker, new manager, worker, demoted, manager
        Events/Watch: manager, local
        HostEngine/CreateVolume: local
        HostEngine/Events: local
        HostEngine/Exec: local
        HostEngine/InspectImage: local
        HostEngine/List: local
        HostEngine/ListVolumes: local
        HostEngine/Logs: local
        HostEngine/Remove: local
        HostEngine/RemoveImages: local
        HostEngine/RemoveVolume: local
        HostEngine/Signal: local
        HostEngine/Stats: local
        HostEngine/Wait: local
        HostEngine/Write: local
        ImageData/FindImage: new worker, new manager, worker, demoted, manager
        ImageData/PutBlob: manager, local
        Images/CheckLogin: local
        Images/Describe: local
        Images/List: local
        Images/Load: local
        Images/Prune: local
        Images/Pull: local
        Images/Remove: local
        Jobs/CreateRun: manager, local
        Jobs/KeepRun: manager, local
        Jobs/ListJobs: manager, local
        Jobs/PauseJob: manager, local
        Jobs/ResumeJob: manager, local
        Jobs/StartJob: manager, local
        Jobs/StopJob: manager, local
        Local/ConnectContainer: local
        Local/DisconnectContainer: local
        Local/Info: local
        Local/Init: local
        Local/Join: local
        Local/Leave: local
        Local/PrepareShutdown: local
        Local/Recover: local
        Local/Restore: local
        Local/Unlock: local
        Membership/AttachContainer: new worker, new manager, worker, demoted, manager
        Membership/Depart: new worker, new manager, worker, demoted, manager
        Membership/DetachContainer: new worker, new manager, worker, demoted, manager
        Membership/Join: nobody, manager
        Membership/NoteClone: new worker, new manager, worker, demoted, manager
        Membership/Renew: expired, not yet valid, new worker, new manager, worker, demoted, manager
        NodeContainers/CleanUp: new manager, demoted, manager
        NodeContainers/Exec: new manager, demoted, manager
        NodeContainers/ListMounts: new manager, demoted, manager
        NodeContainers/Stats: new manager, demoted, manager
        NodeDoctor/Probe: new worker, new manager, worker, demoted, manager
        NodeImages/CopyBlobs: new manager, demoted, manager
        NodeImages/CopyEngineImage: new manager, demoted, manager
        NodeImages/GetBlob: new worker, new manager, worker, demoted, manager
        NodeImages/IdentifyImages: new manager, demoted, manager
        NodeImages/PutBlob: new manager, demoted, manager
        NodeImages/RetainBlobs: new manager, demoted, manager
        NodeUsage/GetRecent: new manager, demoted, manager
        NodeUsage/GetUsage: new manager, demoted, manager
        NodeVolumeData/Export: new manager, demoted, manager
        NodeVolumeData/Upload: new manager, demoted, manager
        Overview/CompareRevision: manager, local
        Overview/GetUsage: manager, local
        Overview/WatchOverview: manager, local
        Raft/Append: new manager, demoted, manager
        Raft/Elect: new manager, demoted, manager
        Raft/InstallSnapshot: new manager, demoted, manager
        Raft/Vote: new manager, demoted, manager
        Routes/AddAddress: manager, local
        Routes/AddCertificate: manager, local
        Routes/AddDnsZone: manager, local
        Routes/GetLocalRoot: manager, local
        Routes/GetRoutingSettings: manager, local
        Routes/ListAddresses: manager, local
        Routes/ListCertificates: manager, local
        Routes/ListDnsZones: manager, local
        Routes/ListRoutes: manager, local
        Routes/MoveRoute: manager, local
        Routes/RemoveAddress: manager, local
        Routes/RemoveCertificate: manager, local
        Routes/RemoveDnsZone: manager, local
        Routes/RenewCertificate: manager, local
        Routes/UpdateRoutingSettings: manager, local
        Stacks/DeployStack: manager, local
        Stacks/FindProject: manager, local
        Stacks/ForgetStack: manager, local
        Stacks/ListStacks: manager, local
        Stacks/MoveStack: manager, local
        Stacks/PlanStack: manager, local
        Stacks/WatchStack: manager, local
        VolumeData/Export: manager, local
        VolumeData/Upload: manager, local
        Volumes/BackUpVolume: manager, local
        Volumes/BackUpVolumes: manager, local
        Volumes/CancelVolumeOperation: manager, local
        Volumes/CreateVolume: manager, local
        Volumes/DeleteBackupStore: manager, local
        Volumes/DeleteVolume: manager, local
        Volumes/GetVolumeOperation: manager, local
        Volumes/ListBackupStores: manager, local
        Volumes/ListBackups: manager, local
        Volumes/ListStackBackups: manager, local
        Volumes/ListVolumes: manager, local
        Volumes/MoveVolume: manager, local
        Volumes/PromoteVolume: manager, local
        Volumes/PutBackupStore: manager, local
        Volumes/ReplaceOriginal: manager, local
        Volumes/ReplaceVolume: manager, local
        Volumes/RestoreStack: manager, local
        Volumes/RestoreVolume: manager, local
        Volumes/RestoreVolumePath: manager, local
        Volumes/UpdateVolumes: manager, local
        Volumes/VerifyVolume: manager, local
        Whereabouts/Tell: new manager, demoted, manager
        muster-relay: new worker, new manager, worker, demoted, manager
    "#]]
    .assert_eq(&shown);
}

#[test]
fn methods_outside_the_table_are_denied_to_everybody() {
    for rpc in [
        "",
        "/",
        "muster.v1.Control/Nope",
        "muster.v1.Nope/CreateService",
        "CreateService",
        "//",
        "relay",
    ] {
        for caller in [Caller::Local, Caller::Manager(NODE)] {
            decide(rpc, caller).expect_err(rpc);
        }
    }
    assert_eq!(
        decide("/muster.v1.Control/ListNodes", Caller::Local),
        Ok(()),
        "as it stands in a request"
    );
}

#[test]
fn denied_callers_get_the_reason() {
    let cases = [
        ("muster.v1.Control/Nope", Caller::Local),
        ("muster.v1.Dispatcher/Session", Caller::Nobody),
        (
            "muster.v1.Dispatcher/Session",
            Caller::Invalid(InvalidCertificate::OtherAuthority),
        ),
        (
            "muster.v1.Membership/Renew",
            Caller::Invalid(InvalidCertificate::LongExpired),
        ),
        (
            "muster.v1.Membership/Renew",
            Caller::Invalid(InvalidCertificate::NotYetValid),
        ),
        ("muster.v1.Dispatcher/Session", Caller::Expired(NODE)),
        ("muster.v1.Dispatcher/Session", Caller::Removed(NODE)),
        (
            "muster.v1.Control/ListNodes",
            Caller::Unlisted {
                node: NODE,
                role: Role::Manager,
            },
        ),
        ("muster.v1.Raft/Vote", Caller::Worker(NODE)),
        ("muster.v1.Membership/Join", Caller::Worker(NODE)),
        ("muster.v1.Local/Init", Caller::Manager(NODE)),
        ("muster.v1.Raft/Vote", Caller::Local),
    ];
    let said = cases.map(|(rpc, caller)| {
        let status = decide(rpc, caller).expect_err(rpc).status();
        format!("{:?}: {}", status.code(), status.message())
    });
    expect![[r#"
        Unimplemented: this muster does not know the call; run the same version on all nodes
        Unauthenticated: the call carries no certificate and is for members of the cluster; join this host with `muster join --token TOKEN HOST:PORT`
        Unauthenticated: the certificate that was shown is not of this cluster's CA; run `muster leave --force` on its node and join it again
        Unauthenticated: the certificate that was shown expired too long ago to be renewed; if `date` is right on the hosts, run `muster leave --force` on its node and join it again
        Unauthenticated: the certificate that was shown is not valid yet by the clock of the node that was called; compare `date` on both hosts and correct the wrong one, because a node with a right clock renews its certificate by itself
        Unauthenticated: the certificate of node 0000000000000000000000001 has expired; its daemon renews it by itself, so try again in a moment
        PermissionDenied: node 0000000000000000000000001 was removed from this cluster; run `muster leave --force` there and join it again
        Unavailable: this manager does not know node 0000000000000000000000001 yet; try again in a moment
        PermissionDenied: node 0000000000000000000000001 is a worker and this is for managers; run the command on a manager, or promote the node first
        PermissionDenied: node 0000000000000000000000001 is a member already; leave the cluster first with `muster leave`
        PermissionDenied: this is served on the host itself only; run the command there
        PermissionDenied: this is for nodes, through the port for nodes; run one of the commands that `muster --help` lists"#]].assert_eq(&said.join("\n"));
}

#[derive(Debug)]
struct StubMemberList(NodeMembership);

impl MemberList for StubMemberList {
    fn membership(&self, _node: NodeId) -> NodeMembership {
        self.0
    }

    fn changed(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }
}

#[test]
fn a_certificate_with_the_dates_of_a_wrong_clock_can_only_be_renewed() {
    /// Has a certificate on record that is renewed until 5 s.
    #[derive(Debug)]
    struct CertifiedMember;

    impl MemberList for CertifiedMember {
        fn membership(&self, _node: NodeId) -> NodeMembership {
            NodeMembership::Member(Role::Worker)
        }

        fn has_renewable_certificate(&self, _identity: &PeerIdentity, now: Timestamp) -> bool {
            now.millis() < 5_000
        }

        fn changed(&self) -> BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }
    }

    let at = Timestamp::from_millis;
    let identity = PeerIdentity {
        cluster_id: ClusterId::from_bits(1),
        node_id: NODE,
        role: Role::Worker,
        raft_id: None,
        root: None,
        key: None,
        expires_at: at(1_000),
    };
    let early = PresentedCertificate::NotYetValid(identity);
    let late = PresentedCertificate::LongExpired(identity);
    assert_eq!(
        Caller::of(early, at(0), &CertifiedMember),
        Caller::NotYetValid(NODE)
    );
    assert_eq!(
        Caller::of(early, at(0), &StubMemberList(NodeMembership::Removed)),
        Caller::Removed(NODE)
    );
    assert_eq!(
        Caller::of(late, at(4_000), &CertifiedMember),
        Caller::Expired(NODE)
    );
    assert_eq!(
        Caller::of(late, at(6_000), &CertifiedMember),
        Caller::Invalid(InvalidCertificate::LongExpired)
    );
}

#[test]
fn a_role_has_to_hold_in_the_certificate_and_in_the_state() {
    let at = Timestamp::from_millis;
    let shows = |role| {
        PresentedCertificate::Certificate(PeerIdentity {
            cluster_id: ClusterId::from_bits(1),
            node_id: NODE,
            role,
            raft_id: None,
            root: None,
            key: None,
            expires_at: at(1_000),
        })
    };
    let worker = NodeMembership::Member(Role::Worker);
    let manager = NodeMembership::Member(Role::Manager);
    let caller = |role, membership| Caller::of(shows(role), at(500), &StubMemberList(membership));
    assert_eq!(caller(Role::Manager, manager), Caller::Manager(NODE));
    assert_eq!(caller(Role::Manager, worker), Caller::Demoted(NODE));
    assert_eq!(
        caller(Role::Worker, manager),
        Caller::Worker(NODE),
        "promoted, and without the certificate yet"
    );
    assert_eq!(
        caller(Role::Manager, NodeMembership::Removed),
        Caller::Removed(NODE)
    );

    let later =
        |membership| Caller::of(shows(Role::Manager), at(1_001), &StubMemberList(membership));
    assert_eq!(later(manager), Caller::Expired(NODE));
    assert_eq!(
        later(NodeMembership::Removed),
        Caller::Removed(NODE),
        "however long ago"
    );
    let new = Caller::of(
        shows(Role::Worker),
        at(1_000),
        &StubMemberList(NodeMembership::Unlisted),
    );
    assert_eq!(
        new,
        Caller::Unlisted {
            node: NODE,
            role: Role::Worker
        }
    );
}
