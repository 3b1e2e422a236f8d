//! The table of rights: each RPC for users, with the least role that may call it.
//!
//! Managers enforce it. Docker's API maps its routes to these RPCs, and the dashboard offers the buttons that it
//! allows. The limits within a call, such as a token's stacks, are in `manager/src/api/access_check`.

use muster_types::access::AccessRole::{self, Admin, Deployer, Operator, Viewer};

use self::CallEffect::{Change, Direct, Read};

/// Decides when a call enters the audit log. A denied call always does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallEffect {
    Read,
    /// Recorded with its command.
    Change,
    /// Reads a key or acts on a node. Recorded before it is served.
    Direct,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Right {
    pub rpc: Rpc,
    pub role: AccessRole,
    pub effect: CallEffect,
    /// The command that makes the call.
    pub action: &'static str,
}

macro_rules! rights {
    ($($service:ident/$method:ident: $role:ident, $effect:ident, $action:literal;)*) => {
        /// An RPC for users.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Rpc {
            $($method,)*
        }

        /// The name and the row of each RPC, in the order of the enum.
        const TABLE: &[(&str, Right)] = &[$((
            concat!(stringify!($service), "/", stringify!($method)),
            Right { rpc: Rpc::$method, role: $role, effect: $effect, action: $action },
        ),)*];
    };
}

rights! {
    Local/Info: Viewer, Read, "info";
    Access/GetAccess: Viewer, Read, "cluster inspect";
    Access/UpdateAccessSettings: Admin, Change, "cluster update";
    Access/CreateToken: Admin, Change, "token create";
    Access/ListTokens: Admin, Read, "token ls";
    Access/RemoveToken: Admin, Change, "token rm";
    Access/ConfirmToken: Admin, Change, "token confirm";
    Access/CreateLogin: Viewer, Change, "dashboard link";
    Access/OpenSession: Viewer, Change, "dashboard login";
    Access/CloseSession: Viewer, Change, "dashboard logout";
    Access/ListGrants: Viewer, Read, "stack allow";
    Access/UpdateGrants: Admin, Change, "stack allow";
    Access/AddWebhook: Admin, Change, "notify add";
    Access/ListWebhooks: Admin, Read, "notify ls";
    Access/RemoveWebhook: Admin, Change, "notify rm";
    Access/MuteWebhook: Admin, Change, "notify mute";
    Access/TestWebhook: Admin, Change, "notify test";
    Access/RotateKeys: Admin, Change, "cluster rotate-keys";
    Audit/ListAudit: Admin, Read, "audit";
    Overview/WatchOverview: Viewer, Read, "dashboard";
    Overview/CompareRevision: Viewer, Read, "stack history";
    Overview/GetUsage: Viewer, Read, "stats";
    Jobs/ListJobs: Viewer, Read, "job ls";
    Jobs/StartJob: Operator, Change, "job start";
    Jobs/StopJob: Operator, Change, "job stop";
    Jobs/PauseJob: Operator, Change, "job pause";
    Jobs/ResumeJob: Operator, Change, "job resume";
    Jobs/CreateRun: Deployer, Change, "service run";
    Jobs/KeepRun: Deployer, Read, "service run";
    ClusterImages/BeginPush: Deployer, Read, "image push";
    ClusterImages/FinishPush: Deployer, Change, "image push";
    ClusterImages/ListClusterImages: Viewer, Read, "image ls";
    ClusterImages/RemoveClusterImages: Admin, Change, "image rm";
    ClusterImages/LocateImages: Deployer, Read, "image push";
    ImageData/PutBlob: Deployer, Read, "image push";
    Events/Watch: Viewer, Read, "events";
    Containers/Exec: Deployer, Direct, "exec";
    Containers/Stats: Viewer, Read, "stats";
    Containers/ListMounts: Admin, Read, "import swarm";
    Containers/CleanUp: Admin, Direct, "image prune";
    VolumeData/Export: Admin, Direct, "volume export";
    VolumeData/Upload: Admin, Direct, "volume import";
    Stacks/PlanStack: Operator, Read, "stack deploy";
    Stacks/DeployStack: Operator, Change, "stack deploy";
    Stacks/ListStacks: Viewer, Read, "stack ls";
    Stacks/WatchStack: Viewer, Read, "stack history";
    Stacks/ForgetStack: Deployer, Change, "stack rm";
    Stacks/FindProject: Deployer, Read, "up";
    Stacks/MoveStack: Admin, Change, "stack move";
    Routes/ListRoutes: Viewer, Read, "route ls";
    Routes/MoveRoute: Admin, Change, "route move";
    Routes/GetRoutingSettings: Viewer, Read, "cluster inspect";
    Routes/UpdateRoutingSettings: Admin, Change, "cluster update";
    Routes/ListCertificates: Viewer, Read, "cert ls";
    Routes/AddCertificate: Admin, Change, "cert add";
    Routes/RemoveCertificate: Admin, Change, "cert rm";
    Routes/RenewCertificate: Admin, Change, "cert renew";
    Routes/GetLocalRoot: Viewer, Read, "cert root";
    Routes/AddDnsZone: Admin, Change, "dns-zone add";
    Routes/ListDnsZones: Viewer, Read, "dns-zone ls";
    Routes/RemoveDnsZone: Admin, Change, "dns-zone rm";
    Routes/AddAddress: Admin, Change, "address add";
    Routes/ListAddresses: Viewer, Read, "address ls";
    Routes/RemoveAddress: Admin, Change, "address rm";
    Volumes/ListVolumes: Viewer, Read, "volume ls";
    Volumes/CreateVolume: Deployer, Change, "volume create";
    Volumes/UpdateVolumes: Admin, Change, "volume update";
    Volumes/DeleteVolume: Deployer, Direct, "volume rm";
    Volumes/ReplaceVolume: Admin, Change, "volume replace";
    Volumes/PromoteVolume: Admin, Change, "volume promote";
    Volumes/MoveVolume: Admin, Change, "volume move";
    Volumes/BackUpVolume: Operator, Change, "volume backup";
    Volumes/RestoreVolume: Admin, Change, "volume restore";
    Volumes/RestoreVolumePath: Admin, Change, "volume restore";
    Volumes/BackUpVolumes: Operator, Change, "stack backup";
    Volumes/RestoreStack: Admin, Change, "stack restore";
    Volumes/VerifyVolume: Operator, Change, "volume verify";
    Volumes/GetVolumeOperation: Viewer, Read, "volume inspect";
    Volumes/CancelVolumeOperation: Admin, Change, "volume cancel";
    Volumes/ListBackups: Viewer, Read, "volume backups";
    Volumes/ListStackBackups: Viewer, Read, "stack backups";
    Volumes/PutBackupStore: Admin, Change, "backup-store update";
    Volumes/ListBackupStores: Admin, Read, "backup-store ls";
    Volumes/DeleteBackupStore: Admin, Change, "backup-store rm";
    Volumes/ReplaceOriginal: Admin, Change, "cluster update";
    Control/CreateService: Deployer, Change, "service create";
    Control/UpdateService: Operator, Change, "service update";
    Control/RollbackService: Operator, Change, "service rollback";
    Control/PauseRollout: Operator, Change, "service pause";
    Control/ResumeRollout: Operator, Change, "service resume";
    Control/PromoteService: Operator, Change, "service promote";
    Control/RemoveService: Deployer, Change, "service rm";
    Control/GetService: Viewer, Read, "service inspect";
    Control/ListServices: Viewer, Read, "service ls";
    Control/WatchService: Viewer, Read, "service ps";
    Control/WatchNode: Admin, Read, "node update";
    Control/WatchMoves: Admin, Read, "rebalance";
    Control/ListTasks: Viewer, Read, "service ps";
    Control/ServiceLogs: Viewer, Read, "service logs";
    Control/CreateNetwork: Deployer, Change, "network create";
    Control/RemoveNetwork: Deployer, Change, "network rm";
    Control/GetNetwork: Viewer, Read, "network inspect";
    Control/ListNetworks: Viewer, Read, "network ls";
    Control/CreateFile: Deployer, Change, "secret create";
    Control/UpdateFile: Deployer, Change, "secret update";
    Control/RemoveFile: Deployer, Change, "secret rm";
    Control/GetFile: Viewer, Read, "secret inspect";
    Control/ListFiles: Viewer, Read, "secret ls";
    Control/StoreLogin: Admin, Change, "registry login";
    Control/RemoveLogin: Admin, Change, "registry logout";
    Control/ListLogins: Admin, Read, "registry ls";
    Control/ListProblems: Viewer, Read, "status";
    Control/CheckCluster: Viewer, Read, "cluster check";
    Control/GetNode: Viewer, Read, "node inspect";
    Control/UpdateNode: Admin, Change, "node update";
    Control/ListNodes: Viewer, Read, "node ls";
    Control/RemoveNode: Admin, Change, "node rm";
    Control/GetCluster: Viewer, Read, "cluster inspect";
    Control/UpdateCluster: Admin, Change, "cluster update";
    Control/PreviewServices: Operator, Read, "service update";
    Control/PreviewNode: Admin, Read, "node update";
    Control/Rebalance: Admin, Change, "rebalance";
    Control/GetJoinToken: Admin, Direct, "join-token";
    Control/RotateCa: Admin, Change, "ca rotate";
    Control/GetUnlockKey: Admin, Direct, "unlock-key";
    Control/Backup: Admin, Direct, "backup";
}

impl Rpc {
    /// Returns `<service>/<method>`, without the package.
    #[must_use]
    pub fn name(self) -> &'static str {
        TABLE[self as usize].0
    }

    #[must_use]
    pub fn allows(self, role: AccessRole) -> bool {
        TABLE[self as usize].1.role <= role
    }
}

pub fn all() -> impl Iterator<Item = Right> {
    TABLE.iter().map(|(_, right)| *right)
}

/// Finds the row for the path of a gRPC call.
#[must_use]
pub fn of_path(path: &str) -> Option<Right> {
    let name = path
        .strip_prefix('/')
        .unwrap_or(path)
        .strip_prefix("muster.v1.")?;
    all().find(|right| right.rpc.name() == name)
}
