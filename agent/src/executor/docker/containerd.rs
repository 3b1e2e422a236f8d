//! Finds the directories of Docker Engine's containerd image store. The engine does not report them, and they are
//! usually outside of its own: in `/var/lib/containerd`. Containerd's introspection API has them.

use std::{collections::HashMap, path::PathBuf, time::Duration};

use bollard::models::SystemInfo;
use hyper_util::rt::TokioIo;
use tokio::{net::UnixStream, time::timeout};
use tonic::{
    Request,
    client::Grpc,
    codegen::http::uri::PathAndQuery,
    transport::{Endpoint, Uri},
};
use tonic_prost::ProstCodec;

const SNAPSHOTTER: &str = "io.containerd.snapshotter.v1";
const CONTENT_STORE: &str = "io.containerd.content.v1";
const LIST_PLUGINS: &str = "/containerd.services.introspection.v1.Introspection/Plugins";
/// Engines before 27 do not report the socket.
const DEFAULT_SOCKET: &str = "/run/containerd/containerd.sock";
const DEFAULT_ROOT: &str = "/var/lib/containerd";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The fields of containerd's messages that matter here.
#[derive(prost::Message)]
struct PluginsResponse {
    #[prost(message, repeated, tag = "1")]
    plugins: Vec<Plugin>,
}

#[derive(prost::Message)]
struct Plugin {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(string, tag = "2")]
    id: String,
    #[prost(map = "string, string", tag = "5")]
    exports: HashMap<String, String>,
}

/// Returns the directories in which the engine keeps images.
pub(super) async fn image_directories(engine: SystemInfo) -> Vec<PathBuf> {
    let own = PathBuf::from(engine.docker_root_dir.unwrap_or_default());
    let mut status = engine.driver_status.iter().flatten().flatten();
    if !status.any(|value| value == SNAPSHOTTER) {
        return vec![own];
    }
    let socket = engine.containerd.and_then(|containerd| containerd.address);
    let socket = socket.unwrap_or_else(|| DEFAULT_SOCKET.to_owned());
    let listed = timeout(RESPONSE_TIMEOUT, plugins(socket)).await;
    let plugins = listed.ok().flatten().unwrap_or_default().into_iter();
    let used = plugins.filter(|plugin| {
        plugin.kind == CONTENT_STORE
            || plugin.kind == SNAPSHOTTER && engine.driver.as_ref() == Some(&plugin.id)
    });
    let roots: Vec<_> = used
        .filter_map(|plugin| plugin.exports.get("root").map(PathBuf::from))
        .collect();
    if roots.is_empty() {
        // A containerd that the engine has started uses the engine's directory.
        return vec![own, DEFAULT_ROOT.into()];
    }
    roots
}

/// Returns Docker Engine's own directory. It has the logs, also when containerd has the images.
pub(super) fn data_root(engine: SystemInfo) -> Option<PathBuf> {
    engine.docker_root_dir.map(PathBuf::from)
}

async fn plugins(socket: String) -> Option<Vec<Plugin>> {
    let connector = tower::service_fn(move |_: Uri| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket).await.map(TokioIo::new) }
    });
    let endpoint = Endpoint::from_static("http://containerd");
    let mut client = Grpc::new(endpoint.connect_with_connector(connector).await.ok()?);
    client.ready().await.ok()?;
    let path = PathAndQuery::from_static(LIST_PLUGINS);
    let codec = ProstCodec::<(), PluginsResponse>::default();
    let response = client.unary(Request::new(()), path, codec).await.ok()?;
    Some(response.into_inner().plugins)
}
