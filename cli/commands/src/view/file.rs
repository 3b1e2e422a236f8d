//! A secret or config as JSON, as in `docker secret inspect` and `docker config inspect`.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::{Map, Value, json};

use crate::object::{File, FileDetails};

#[must_use]
pub fn file(file: &File, details: &FileDetails) -> Value {
    let mut spec = muster_docker::file::write_spec(&file.spec, None);
    // The released output has the content last.
    if let Some(content) = &details.content {
        spec["Data"] = json!(STANDARD.encode(content));
    }
    let services: Map<String, Value> = details
        .uses
        .iter()
        .map(|service| {
            let uses = json!({"Revision": service.revision});
            (service.service_name.clone(), uses)
        })
        .collect();
    json!({
        "ID": file.id,
        "Version": {"Index": file.version},
        "CreatedAt": file.created_at.to_string(),
        "UpdatedAt": file.updated_at.to_string(),
        "Spec": spec,
        "Revision": file.revision,
        "Services": services,
    })
}
