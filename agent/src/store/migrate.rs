//! The stored form of a task's [`Record`], which also reads the records of earlier releases.
//!
//! The first release stored the image's health check in `image_health`, and filled the values that the image leaves
//! open with Muster's own defaults. Later releases use Docker's defaults and store the check in `image_check`. They
//! write both fields.

use std::{sync::Arc, time::Duration};

use muster_types::{assignment::Assignment, health::HealthCheck, task::TaskStatus};
use serde::{Deserialize, Serialize};

use super::Record;
use crate::health::{DOCKER_INTERVAL, DOCKER_TIMEOUT};

/// A record as it is on disk.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StoredRecord {
    assignment: Arc<Assignment>,
    status: Option<TaskStatus>,
    #[serde(default)]
    image_check: Option<HealthCheck>,
    image_health: Option<HealthCheck>,
}

impl From<Record> for StoredRecord {
    fn from(record: Record) -> Self {
        let Record {
            assignment,
            status,
            image_health,
        } = record;
        Self {
            assignment,
            status,
            image_check: image_health.clone(),
            image_health,
        }
    }
}

impl From<StoredRecord> for Record {
    fn from(stored: StoredRecord) -> Self {
        let StoredRecord {
            assignment,
            status,
            image_check,
            image_health,
        } = stored;
        Self {
            assignment,
            status,
            image_health: image_check.or_else(|| image_health.map(with_docker_defaults)),
        }
    }
}

/// Replaces Muster's defaults with Docker's in a health check that the first release has stored.
fn with_docker_defaults(check: HealthCheck) -> HealthCheck {
    HealthCheck {
        interval: replace_default(check.interval, HealthCheck::INTERVAL, DOCKER_INTERVAL),
        timeout: replace_default(check.timeout, HealthCheck::TIMEOUT, DOCKER_TIMEOUT),
        ..check
    }
}

fn replace_default(value: Duration, old_default: Duration, new_default: Duration) -> Duration {
    if value == old_default {
        new_default
    } else {
        value
    }
}
