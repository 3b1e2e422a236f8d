//! Cache of the templates in earlier responses.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
};

use muster_types::{id::ServiceId, time::Timestamp, version::TemplateVersion};
use serde_json::value::RawValue;

use crate::cache::Named;

/// A template with what it was written from: the service as of its last change, and the objects that it
/// names.
pub(super) type CachedTemplate = (Timestamp, Named, Arc<RawValue>);

/// The templates in earlier responses. A list of tasks does not have to write them again.
#[derive(Debug, Default)]
pub(crate) struct Templates(
    pub(super) Mutex<HashMap<(ServiceId, TemplateVersion), CachedTemplate>>,
);
