//! Cache of the templates that answers have had.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use muster_types::{id::ServiceId, time::Timestamp, version::TemplateVersion};
use serde_json::value::RawValue;

use crate::kept::Named;

/// A template with what it was written from: the service as of its last change, and the objects that it
/// names.
pub(super) type Kept = (Timestamp, Named, Arc<RawValue>);

/// The templates that answers have had, so that a list of tasks does not write each of them again.
#[derive(Debug, Default)]
pub(crate) struct Templates(pub(super) Mutex<HashMap<(ServiceId, TemplateVersion), Kept>>);
