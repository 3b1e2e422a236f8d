//! Grants and audit records.

use muster_types::{access::Grant, audit::AuditedCall};

use super::ConvertError;
use crate::v1;

impl From<&Grant> for v1::StackGrant {
    fn from(grant: &Grant) -> Self {
        Self {
            kind: v1::GrantKind::from(grant.kind).into(),
            value: grant.value.clone(),
            stack: String::new(),
        }
    }
}

impl TryFrom<v1::StackGrant> for Grant {
    type Error = ConvertError;
    fn try_from(wire: v1::StackGrant) -> Result<Self, ConvertError> {
        Self::parse(wire.kind().try_into()?, &wire.value)
            .map_err(|error| ConvertError::new("value", error.to_string()))
    }
}

impl From<&AuditedCall> for v1::AuditRecord {
    fn from(call: &AuditedCall) -> Self {
        let AuditedCall {
            id,
            by,
            from,
            action,
            object,
            stack,
            result,
            detail,
        } = call.clone();
        Self {
            id: id.to_string(),
            at: 0,
            index: 0,
            by,
            from,
            action,
            object,
            stack,
            result: v1::AuditResult::from(result).into(),
            detail,
        }
    }
}

impl TryFrom<v1::AuditRecord> for AuditedCall {
    type Error = ConvertError;
    fn try_from(wire: v1::AuditRecord) -> Result<Self, ConvertError> {
        Ok(Self {
            id: wire
                .id
                .parse()
                .map_err(|_| ConvertError::new("id", "is not an id"))?,
            result: wire.result().try_into()?,
            by: wire.by,
            from: wire.from,
            action: wire.action,
            object: wire.object,
            stack: wire.stack,
            detail: wire.detail,
        })
    }
}
