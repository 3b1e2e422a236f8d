//! The resources that a container uses.

use std::{
    io,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use futures_util::stream;
use muster_proto::v1;
use muster_types::{container::api_container_id, rfc3339::UtcTime};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::containers;
use crate::{
    api::Api,
    call::Call,
    response::{self, Outcome},
};

const INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn stats(api: &Api, call: &Call, id: &str) -> Outcome {
    let container = containers::find(api, id).await?;
    if container.process.is_none() {
        return Err(containers::not_running(&container));
    }
    let request = v1::HostContainerRequest {
        id: container.id.clone(),
    };
    let mut engine = api.host_engine();
    let first = engine.stats(request.clone()).await?.into_inner();
    // Clients that do not say so want the stream.
    if call.value("stream").is_some() && !call.flag("stream") {
        if call.flag("one-shot") {
            return response::ok(&shown(&container, None, &first));
        }
        sleep(INTERVAL).await;
        let second = engine.stats(request).await?.into_inner();
        return response::ok(&shown(&container, Some(&first), &second));
    }
    let begin = (engine, container, None, Some(first));
    let samples = stream::unfold(begin, move |(mut engine, container, earlier, first)| {
        let request = request.clone();
        async move {
            let now = match first {
                Some(first) => first,
                None => {
                    sleep(INTERVAL).await;
                    // An error means that the container has exited.
                    engine.stats(request).await.ok()?.into_inner()
                }
            };
            let line = format!("{}\n", shown(&container, earlier.as_ref(), &now));
            let line: io::Result<Bytes> = Ok(line.into());
            Some((line, (engine, container, Some(now), None)))
        }
    });
    Ok(response::stream("application/json", samples))
}

/// Returns a sample. Clients compare it with the one before to compute the CPU usage.
fn shown(
    container: &v1::HostContainer,
    earlier: Option<&v1::TaskUsage>,
    now: &v1::TaskUsage,
) -> Value {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let cores = u64::try_from(cores).unwrap_or(1);
    let cpu = |usage: &v1::TaskUsage| {
        json!({
            "cpu_usage": {
                "total_usage": usage.cpu_nanos,
                "usage_in_kernelmode": 0,
                "usage_in_usermode": usage.cpu_nanos
            },
            // Time of all cores since the host's start.
            "system_cpu_usage": usage.read_at_nanos.saturating_mul(cores),
            "online_cpus": cores,
            "throttling_data": {"periods": 0, "throttled_periods": 0, "throttled_time": 0},
        })
    };
    let nothing = v1::TaskUsage::default();
    let moved = [("read", now.read_bytes), ("write", now.written_bytes)];
    let moved = moved.map(|(op, value)| json!({"major": 0, "minor": 0, "op": op, "value": value}));
    let time = |at: SystemTime| {
        let elapsed = at
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        UtcTime::from_unix(elapsed).unwrap_or_default().to_string()
    };
    let read_at = SystemTime::now();
    // Clients divide by the time between the samples.
    let read_before = earlier.and_then(|earlier| {
        let passed = now.read_at_nanos.saturating_sub(earlier.read_at_nanos);
        read_at.checked_sub(Duration::from_nanos(passed))
    });
    json!({
        "id": api_container_id(&container.id),
        "name": format!("/{}", container.name),
        "read": time(read_at),
        "preread": read_before.map_or_else(|| crate::cluster::NO_TIME.to_owned(), time),
        "num_procs": 0,
        "pids_stats": {"current": now.processes},
        "cpu_stats": cpu(now),
        "precpu_stats": cpu(earlier.unwrap_or(&nothing)),
        "memory_stats": {"usage": now.memory_bytes, "limit": now.memory_limit_bytes, "stats": {}},
        "blkio_stats": {"io_service_bytes_recursive": moved},
        "storage_stats": {},
        "networks": {"eth0": {
            "rx_bytes": now.received_bytes,
            "rx_packets": 0,
            "rx_errors": 0,
            "rx_dropped": 0,
            "tx_bytes": now.sent_bytes,
            "tx_packets": 0,
            "tx_errors": 0,
            "tx_dropped": 0,
        }},
    })
}
