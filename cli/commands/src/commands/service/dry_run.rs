//! `--dry-run` of `muster service create`, `update` and `scale`.

use muster_proto::v1::{self, service_request::Request};
use muster_types::service::ServiceSpec;

use super::update::PreparedUpdate;
use crate::{
    connect::{Daemon, retry},
    error::Error,
    format::text::one_line,
    out::Out,
    preview,
    spec::difference,
    view::service::read_spec,
};

pub(super) async fn create(
    daemon: &Daemon,
    request: v1::CreateServiceRequest,
    out: &mut Out,
) -> Result<(), Error> {
    let response = simulate(daemon, [Request::Create(request)]).await?;
    preview::print(&response, out)
}

/// Simulates all updates together. `prepare` reads the services again for each attempt.
pub(super) async fn update(
    daemon: &Daemon,
    prepare: impl AsyncFn() -> Result<Vec<PreparedUpdate>, Error>,
    out: &mut Out,
) -> Result<(), Error> {
    let (updates, response) = retry::when_overtaken(async || {
        let mut updates = prepare().await?;
        updates.retain(|update| update.request.is_some());
        let requests = updates.iter().filter_map(|update| update.request.clone());
        let requests: Vec<Request> = requests.map(Request::Update).collect();
        Ok((updates, simulate(daemon, requests).await?))
    })
    .await?;
    for (update, after) in updates.iter().zip(&response.specs) {
        out.warn(&update.warnings);
        print_fields(&update.before.spec, after, out)?;
    }
    preview::print(&response, out)
}

pub(super) async fn roll_back(daemon: &Daemon, service: &str, out: &mut Out) -> Result<(), Error> {
    let (before, response) = retry::when_overtaken(async || {
        let before = daemon.service(service).await?;
        let request = Request::Rollback(v1::RollbackServiceRequest {
            id: before.id.clone(),
            version: before.version,
        });
        Ok((before, simulate(daemon, [request]).await?))
    })
    .await?;
    if let Some(after) = response.specs.first() {
        print_fields(&before.spec, after, out)?;
    }
    preview::print(&response, out)
}

pub async fn simulate(
    daemon: &Daemon,
    requests: impl IntoIterator<Item = Request>,
) -> Result<v1::PreviewResponse, Error> {
    let requests = requests.into_iter().map(|request| v1::ServiceRequest {
        request: Some(request),
    });
    let request = v1::PreviewServicesRequest {
        requests: requests.collect(),
    };
    let response = daemon.control().preview_services(request).await?;
    Ok(response.into_inner())
}

fn print_fields(before: &ServiceSpec, after: &v1::ServiceSpec, out: &mut Out) -> Result<(), Error> {
    let fields = difference::services(before, &read_spec(after.clone())?);
    if !fields.is_empty() {
        out.line(format_args!("service {}", one_line(&before.name)))?;
    }
    for field in fields {
        out.line(format_args!("  {}", one_line(&field)))?;
    }
    Ok(())
}
