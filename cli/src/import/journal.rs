//! The specs that Swarm had before a switch. They are a config in Swarm, so any of its managers can resume or undo it.

use std::{collections::BTreeSet, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use muster_types::file::FileKind;
use serde_json::{Value, json};

use super::{
    convert::stack_of,
    engine::string,
    survey::{OWN_PREFIX, SwarmSurvey, name_of},
};
use crate::error::Error;

/// Time for a task to stop, beyond its grace period.
const STOP_MARGIN: Duration = Duration::from_secs(120);

pub(super) struct SwitchJournal {
    id: String,
    pub(super) services: Vec<Value>,
}

pub(super) fn stacks<'a>(services: impl IntoIterator<Item = &'a Value>) -> String {
    Vec::from_iter(services.into_iter().map(stack_of).collect::<BTreeSet<_>>()).join(", ")
}

impl SwitchJournal {
    pub(super) fn all(survey: &SwarmSurvey) -> Result<Vec<Self>, Error> {
        let own = survey.files.iter().filter(|(kind, file)| {
            *kind == FileKind::Config && name_of(file).starts_with(OWN_PREFIX)
        });
        own.map(|(_, file)| {
            let bytes = BASE64_STANDARD
                .decode(string(&file["Spec"]["Data"]))
                .unwrap_or_default();
            let services = serde_json::from_reader(flate2::read::GzDecoder::new(&bytes[..]))
                .map_err(|_| {
                    Error::Failed(format!(
                        "Swarm's config {} is not the record of a switch; remove it",
                        name_of(file)
                    ))
                })?;
            Ok(Self {
                id: string(&file["ID"]).to_owned(),
                services,
            })
        })
        .collect()
    }

    pub(super) fn find(survey: &SwarmSurvey, stack: &str) -> Result<Option<Self>, Error> {
        Ok(Self::all(survey)?.into_iter().find(|journal| {
            journal
                .services
                .iter()
                .any(|service| stack_of(service) == stack)
        }))
    }

    /// Swarm rejects a second journal for the same services.
    pub(super) async fn write(survey: &SwarmSurvey, services: Vec<Value>) -> Result<Self, Error> {
        let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
        let saved: Value = services
            .iter()
            .map(|service| json!({"ID": service["ID"], "Spec": service["Spec"]}))
            .collect();
        std::io::Write::write_all(&mut packed, saved.to_string().as_bytes())?;
        let config = json!({
            "Name": format!("{OWN_PREFIX}{}", string(&saved[0]["ID"])),
            "Data": BASE64_STANDARD.encode(packed.finish()?)
        });
        Ok(Self {
            id: string(&survey.engine.post("/configs/create", &config).await?["ID"]).to_owned(),
            services,
        })
    }

    pub(super) async fn remove(&self, survey: &SwarmSurvey) -> Result<(), Error> {
        survey.engine.delete("configs", &self.id).await
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.services.iter().any(|service| name_of(service) == name)
    }

    pub(super) fn stop_timeout(&self) -> Duration {
        let periods = self.services.iter().filter_map(|service| {
            service["Spec"]["TaskTemplate"]["ContainerSpec"]["StopGracePeriod"].as_u64()
        });
        STOP_MARGIN + Duration::from_nanos(periods.max().unwrap_or(0))
    }
}
