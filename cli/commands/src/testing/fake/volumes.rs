//! The fake daemon's service for volumes. It lists the prescribed volumes and records promotions. It lacks all other
//! calls, and also the list if a test prescribes none.

use muster_proto::v1::{self, volumes_server::Volumes};
use tonic::{Request, Response, Status};

use super::{FakeDaemon, RpcResult};

impl FakeDaemon {
    fn next_volumes(&self, names: &[String]) -> RpcResult<v1::ListClusterVolumesResponse> {
        let mut world = self.world();
        let listing = if world.volumes.len() > 1 {
            world.volumes.pop_front()
        } else {
            world.volumes.front().cloned()
        };
        let mut volumes = listing.ok_or_else(|| Status::unimplemented(""))?;
        volumes.retain(|volume| names.is_empty() || names.contains(&volume.name));
        Ok(Response::new(v1::ListClusterVolumesResponse {
            volumes,
            former: None,
        }))
    }
}

/// Implements the service. The arguments are the calls that it lacks.
macro_rules! volumes_without {
    ($($method:ident: $request:ident => $response:ident,)*) => {
        #[tonic::async_trait]
        impl Volumes for FakeDaemon {
            async fn list_volumes(
                &self,
                request: Request<v1::ListClusterVolumesRequest>,
            ) -> RpcResult<v1::ListClusterVolumesResponse> {
                self.next_volumes(&request.into_inner().names)
            }

            async fn promote_volume(
                &self,
                request: Request<v1::PromoteVolumeRequest>,
            ) -> RpcResult<v1::PromoteVolumeResponse> {
                self.world().promotions.push(request.into_inner());
                Ok(Response::new(v1::PromoteVolumeResponse {}))
            }

            $(async fn $method(&self, _: Request<v1::$request>) -> RpcResult<v1::$response> {
                Err(Status::unimplemented(""))
            })*
        }
    };
}

volumes_without! {
    create_volume: CreateClusterVolumeRequest => CreateClusterVolumeResponse,
    update_volumes: UpdateVolumesRequest => UpdateVolumesResponse,
    delete_volume: DeleteVolumeRequest => DeleteVolumeResponse,
    replace_volume: ReplaceVolumeRequest => ReplaceVolumeResponse,
    move_volume: MoveVolumeRequest => VolumeOperation,
    back_up_volume: BackUpVolumeRequest => VolumeOperation,
    restore_volume: RestoreVolumeRequest => VolumeOperation,
    restore_volume_path: RestoreVolumePathRequest => VolumeOperation,
    back_up_volumes: BackUpVolumesRequest => BackUpVolumesResponse,
    restore_stack: RestoreStackRequest => RestoreStackResponse,
    verify_volume: VerifyVolumeRequest => VolumeOperation,
    get_volume_operation: GetVolumeOperationRequest => VolumeOperation,
    cancel_volume_operation: CancelVolumeOperationRequest => VolumeOperation,
    list_backups: ListBackupsRequest => ListBackupsResponse,
    list_stack_backups: ListStackBackupsRequest => ListStackBackupsResponse,
    put_backup_store: PutBackupStoreRequest => PutBackupStoreResponse,
    list_backup_stores: ListBackupStoresRequest => ListBackupStoresResponse,
    delete_backup_store: DeleteBackupStoreRequest => DeleteBackupStoreResponse,
    replace_original: ReplaceOriginalRequest => ReplaceOriginalResponse,
}
