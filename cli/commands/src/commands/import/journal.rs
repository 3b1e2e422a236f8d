//! The journal of a switch records the services as Swarm had them before the switch removed them.
//!
//! It is stored as a config in Swarm, so the switch can be resumed or undone from any of Swarm's managers. It is
//! written before the first service is removed, and stays until the switch is undone. Swarm cannot change the content
//! of a config, so later progress is recorded in its labels.
//!
//! The content is a JSON list of [`SavedService`] in gzip. [`super::migrate`] interprets a journal that lacks the
//! labels or the activity of its services.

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

/// The prefix of the names of the objects that the import itself creates in Swarm.
pub(super) const IMPORT_PREFIX: &str = "muster-import-";
/// The label of the config that says whether the switch has succeeded.
const FINISHED_LABEL: &str = "muster.import.finished";
/// The label in which an undo records [`DataHosts`] as JSON. The undo removes the tasks that show those hosts, and a
/// repeated undo must still find them.
const HOSTS_LABEL: &str = "muster.import.hosts";
/// Time for a task to stop, beyond its grace period.
const STOP_MARGIN: Duration = Duration::from_secs(120);

/// For the name of each service, the ids of Swarm's nodes that have its data.
pub(super) type DataHosts = BTreeMap<String, BTreeSet<String>>;

#[derive(Clone, Debug)]
pub(super) struct SwitchJournal {
    /// Id of the config.
    pub(super) id: String,
    pub(super) services: Vec<SavedService>,
    /// Whether the switch has succeeded. It is `None` if the config lacks the label.
    pub(super) is_finished: Option<bool>,
    /// The hosts to which an undo returns the services. It is empty unless an undo has begun.
    pub(super) undo_hosts: DataHosts,
}

/// A service as Swarm had it before the switch.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SavedService {
    #[serde(rename = "ID")]
    pub(super) id: String,
    pub(super) spec: SwarmSpec,
    pub(super) activity: Option<SwarmActivity>,
    /// The revisions of its secrets and configs in Muster at the switch.
    pub(super) file_pins: Option<Vec<FilePin>>,
    /// The digest that Muster resolved for its image at the switch.
    pub(super) digest: Option<String>,
}

/// What the tasks of a service did in Swarm.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct SwarmActivity {
    /// For each slot in Muster, the id of Swarm's node on which it starts. It is empty for a global service.
    pub(super) hosts: BTreeMap<u32, String>,
    /// The id of Swarm's node for each task that was running steadily.
    pub(super) running: Vec<String>,
    /// The service has run to completion. It stays in Swarm, because creating it anew in an undo would run it again.
    pub(super) is_complete: bool,
}

impl SavedService {
    pub(super) fn is_complete(&self) -> bool {
        self.activity
            .as_ref()
            .is_some_and(|activity| activity.is_complete)
    }
}

/// Returns the names of the services' stacks, sorted and separated by commas.
pub(super) fn stack_names<'a>(services: impl IntoIterator<Item = &'a SavedService>) -> String {
    let names: BTreeSet<_> = services
        .into_iter()
        .map(|saved| saved.spec.stack())
        .collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}

impl SwitchJournal {
    /// Decodes a config of Swarm. Returns `None` if its content is no journal.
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

    /// Returns the spec of the config for a new journal. Its name has the id of the first service, so Swarm rejects a
    /// second journal for the same group.
    pub(super) fn config(services: &[SavedService]) -> io::Result<Value> {
        let mut packed = GzEncoder::new(Vec::new(), Compression::default());
        packed.write_all(&serde_json::to_vec(services)?)?;
        let first_id = services.first().map_or("", |saved| saved.id.as_str());
        let name = format!("{IMPORT_PREFIX}{first_id}");
        let data = BASE64_STANDARD.encode(packed.finish()?);
        Ok(json!({"Name": name, "Data": data, "Labels": {FINISHED_LABEL: "false"}}))
    }

    /// Replaces the labels of the journal's config. The label of an argument that is `None` is removed.
    pub(super) async fn set_progress(
        &self,
        engine: &SwarmEngine,
        is_finished: Option<bool>,
        undo_hosts: Option<&DataHosts>,
    ) -> Result<(), Error> {
        let path = format!("/configs/{}", self.id);
        let SwarmFile { version, spec, .. } = engine.get(&path).await?;
        let mut labels = BTreeMap::new();
        if let Some(is_finished) = is_finished {
            labels.insert(FINISHED_LABEL, is_finished.to_string());
        }
        if let Some(hosts) = undo_hosts {
            labels.insert(HOSTS_LABEL, json!(hosts).to_string());
        }
        let spec = json!({"Name": spec.name, "Data": spec.data, "Labels": labels});
        let path = format!("{path}/update?version={}", version.index);
        engine
            .call(Method::POST, &path, spec.to_string().into_bytes())
            .await
            .map(drop)
    }

    pub(super) fn has_service(&self, name: &str) -> bool {
        self.services.iter().any(|saved| saved.spec.name() == name)
    }

    /// Returns the time after which all tasks of the journal's services should have stopped.
    pub(super) fn stop_timeout(&self) -> Duration {
        let periods = self.services.iter().filter_map(|saved| {
            let container = &saved.spec.typed.task_template.container_spec;
            muster_docker::duration(container.stop_grace_period?)
        });
        STOP_MARGIN + periods.max().unwrap_or_default()
    }
}
