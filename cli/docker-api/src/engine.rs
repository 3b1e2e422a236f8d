//! Requests about containers, images, volumes and plugins, which the container engine of this host handles.
//!
//! Docker Engine gets them as they are. For the embedded engine, this module handles what clients need that
//! are after services: the containers of this host's tasks, and its images and volumes.

mod command_table;
pub(crate) mod docker;
mod embedded;
mod exec;
pub(crate) mod frame;
mod hijack;
pub(crate) mod shared;
#[cfg(test)]
pub(crate) mod tests;

use http::Request;
use hyper::body::Incoming;

use crate::{api::Api, call::Call, daemon::Engine, response::Outcome};

pub(crate) async fn handle(api: &Api, call: Call, request: Request<Incoming>) -> Outcome {
    match api.daemon.engine().await {
        Engine::Docker(socket) => {
            let begins = exec::of(&socket, &call).await;
            let response = docker::forward(&api.engine.docker, &socket, request).await?;
            if let Some((task, program)) = begins
                && !response.status().is_client_error()
                && !response.status().is_server_error()
            {
                api.daemon.note_exec(task, &program);
            }
            Ok(response)
        }
        Engine::Embedded => embedded::handle(api, call, request).await,
    }
}
