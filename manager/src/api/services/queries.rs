//! The calls that only read services, their tasks and their logs.

use muster_proto::v1;
use tonic::{Request, Response};

use super::ServicesApi;
use crate::api::{
    RpcResult, Streamed,
    handling::{listing, lookup},
    logs,
};

impl ServicesApi {
    pub(in crate::api) async fn get(
        &self,
        request: Request<v1::GetServiceRequest>,
    ) -> RpcResult<v1::GetServiceResponse> {
        self.handle.up_to_date().await?;
        let closed = self.handle.closed_ports();
        let down = self.handle.leases.down_now();
        let reports = self.handle.sessions.route_reports();
        let wanted = request.into_inner().service;
        let service = self
            .handle
            .replica
            .read(|state| listing::service(state, &closed, &reports, &down, &wanted))?;
        Ok(Response::new(service))
    }

    pub(in crate::api) async fn list(&self) -> RpcResult<v1::ListServicesResponse> {
        self.handle.up_to_date().await?;
        let closed = self.handle.closed_ports();
        let down = self.handle.leases.down_now();
        let services = self
            .handle
            .replica
            .read(|state| listing::services(state, &closed, &down));
        Ok(Response::new(v1::ListServicesResponse { services }))
    }

    pub(in crate::api) async fn list_tasks(
        &self,
        request: Request<v1::ListTasksRequest>,
    ) -> RpcResult<v1::ListTasksResponse> {
        self.handle.up_to_date().await?;
        let wanted = request.into_inner();
        let down = self.handle.leases.down_now();
        let tasks = self
            .handle
            .replica
            .read(|state| listing::tasks(state, &down, &wanted))?;
        Ok(Response::new(v1::ListTasksResponse { tasks }))
    }

    pub(in crate::api) async fn logs(
        &self,
        request: Request<v1::ServiceLogsRequest>,
    ) -> RpcResult<Streamed<v1::LogLine>> {
        self.handle.up_to_date().await?;
        let wanted = request.into_inner();
        let scope = self
            .handle
            .replica
            .read(|state| lookup::log_scope(state, &wanted))?;
        let place = self.handle.streams.admit()?;
        let relay = logs::LogRelay::new(&self.handle, scope, &wanted, place);
        Ok(Response::new(Box::pin(relay.stream())))
    }
}
