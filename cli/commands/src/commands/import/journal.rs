//! What Swarm had before a switch. It is a config in Swarm, so any of its managers can resume or undo the switch.
//!
//! The content is a JSON list in gzip. Released versions wrote only `ID` and `Spec` of each service.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write as _},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use http::Method;
use muster_types::file::FilePin;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    engine::SwarmEngine,
    swarm::{SwarmFile, SwarmSpec},
};
use crate::error::Error;

/// Begins the names of the objects that the import itself creates in Swarm.
pub(super) const OWN_PREFIX: &str = "muster-import-";
/// The label of the config that says whether the switch has succeeded. Released versions wrote none.
const FINISHED_LABEL: &str = "muster.import.finished";
/// The label in which an undo notes [`DataHosts`] as JSON, because the tasks that show them are gone afterwards.
const HOSTS_LABEL: &str = "muster.import.hosts";
/// Time for a task to stop, beyond its grace period.
const STOP_MARGIN: Duration = Duration::from_secs(120);

/// Swarm's nodes with the data of each service.
pub(super) type DataHosts = BTreeMap<String, BTreeSet<String>>;

#[derive(Clone, Debug)]
pub(super) struct SwitchJournal {
    /// Id of the config.
    pub(super) id: String,
    pub(super) services: Vec<SavedService>,
    /// `None` if a released version has written it.
    pub(super) is_finished: Option<bool>,
    /// Empty unless an undo has begun.
    pub(super) undo_hosts: DataHosts,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SavedService {
    #[serde(rename = "ID")]
    pub(super) id: String,
    pub(super) spec: SwarmSpec,
    pub(super) activity: Option<SwarmActivity>,
    /// The revisions of its secrets and configs in Muster at the switch.
    pub(super) file_pins: Option<Vec<FilePin>>,
    /// What its image was pinned to in Muster at the switch.
    pub(super) digest: Option<String>,
}

/// What the tasks of a service did in Swarm.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct SwarmActivity {
    /// Swarm's node for each of Muster's slots. Empty for a global service.
    pub(super) hosts: BTreeMap<u32, String>,
    /// Swarm's node of each task that kept running.
    pub(super) running: Vec<String>,
    /// It has run to completion. Swarm keeps it, because an undo would run it again.
    pub(super) is_complete: bool,
}

impl SavedService {
    pub(super) fn is_complete(&self) -> bool {
        self.activity.as_ref().is_some_and(|one| one.is_complete)
    }
}

pub(super) fn stacks<'a>(services: impl IntoIterator<Item = &'a SavedService>) -> String {
    let names: BTreeSet<_> = services.into_iter().map(|one| one.spec.stack()).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}

impl SwitchJournal {
    pub(super) fn read(config: &SwarmFile) -> Option<Self> {
        let bytes = BASE64_STANDARD.decode(&config.spec.data).ok()?;
        let label = |key| config.spec.labels.get(key);
        Some(Self {
            id: config.id.clone(),
            services: serde_json::from_reader(GzDecoder::new(&bytes[..])).ok()?,
            is_finished: label(FINISHED_LABEL).and_then(|value| value.parse().ok()),
            undo_hosts: label(HOSTS_LABEL)
                .and_then(|hosts| serde_json::from_str(hosts).ok())
                .unwrap_or_default(),
        })
    }

    /// Returns the spec of the config. Its name makes Swarm reject a second journal for the same services.
    pub(super) fn config(services: &[SavedService]) -> io::Result<Value> {
        let mut packed = GzEncoder::new(Vec::new(), Compression::default());
        packed.write_all(&serde_json::to_vec(services)?)?;
        let first = services.first().map_or("", |saved| saved.id.as_str());
        let data = BASE64_STANDARD.encode(packed.finish()?);
        Ok(
            json!({"Name": format!("{OWN_PREFIX}{first}"), "Data": data, "Labels": {FINISHED_LABEL: "false"}}),
        )
    }

    pub(super) async fn set_progress(
        &self,
        engine: &SwarmEngine,
        is_finished: Option<bool>,
        undo_hosts: Option<&DataHosts>,
    ) -> Result<(), Error> {
        let path = format!("/configs/{}", self.id);
        let SwarmFile { version, spec, .. } = engine.get(&path).await?;
        let mut labels: BTreeMap<_, _> = is_finished
            .map(|value| (FINISHED_LABEL, value.to_string()))
            .collect();
        labels.extend(undo_hosts.map(|hosts| (HOSTS_LABEL, json!(hosts).to_string())));
        let spec = json!({"Name": spec.name, "Data": spec.data, "Labels": labels});
        let path = format!("{path}/update?version={}", version.index);
        engine
            .call(Method::POST, &path, spec.to_string().into_bytes())
            .await
            .map(drop)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.services.iter().any(|saved| saved.spec.name() == name)
    }

    pub(super) fn stop_timeout(&self) -> Duration {
        let periods = self.services.iter().filter_map(|saved| {
            let container = &saved.spec.typed.task_template.container_spec;
            muster_docker::duration(container.stop_grace_period?)
        });
        STOP_MARGIN + periods.max().unwrap_or_default()
    }
}
