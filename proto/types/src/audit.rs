//! Audit records: who has changed or read what. They hold names, and never values.

use serde::{Deserialize, Serialize};

use crate::{id::RequestId, named_enum::named_enum, time::Timestamp};

/// Maximum length of each string, because callers choose some of them.
const FIELD_CHARS_MAX: usize = 300;
/// Maximum number of records in one response.
pub const RECORDS_MAX: u32 = 100_000;
/// The keys that [`AuditedCall::matches`] knows.
pub const FILTERS: [&str; 5] = ["by", "action", "object", "stack", "result"];

named_enum! {
    /// A call has failed if the caller had the right, but the state rejected its command.
    AuditResult, "result" {
        Ok = "ok",
        Denied = "denied",
        Failed = "failed",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditedCall {
    /// The commands of one call share it.
    pub id: RequestId,
    /// A token's name, or `user@host`.
    pub by: String,
    /// The client's address.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub from: String,
    /// Named after the command, such as `service update`.
    pub action: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub object: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub stack: String,
    pub result: AuditResult,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    pub at: Timestamp,
    /// Index of the command. Zero if the record did not go through the Raft log.
    pub index: u64,
    #[serde(flatten)]
    pub call: AuditedCall,
}

impl AuditedCall {
    #[must_use]
    pub fn new(id: RequestId, by: &str, action: &str) -> Self {
        Self {
            id,
            by: by.to_owned(),
            from: String::new(),
            action: action.to_owned(),
            object: String::new(),
            stack: String::new(),
            result: AuditResult::Ok,
            detail: String::new(),
        }
    }

    /// Cuts each string to one short line.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        let Self {
            by,
            from,
            action,
            object,
            stack,
            detail,
            id: _,
            result: _,
        } = &mut self;
        for field in [by, from, action, object, stack, detail] {
            if field.len() > FIELD_CHARS_MAX || field.contains(char::is_control) {
                *field = field
                    .chars()
                    .filter(|letter| !letter.is_control())
                    .take(FIELD_CHARS_MAX)
                    .collect();
            }
        }
        self
    }

    /// `action=service` matches `service update`.
    #[must_use]
    pub fn matches(&self, key: &str, value: &str) -> bool {
        match key {
            "by" => is_caller(&self.by, value),
            "action" => self.action == value || self.action.split(' ').next() == Some(value),
            "object" => self.object == value,
            "stack" => self.stack == value,
            "result" => value.parse() == Ok(self.result),
            _ => false,
        }
    }
}

/// The caller `root@host1 (olga)` is `root`, `root@host1` and `olga`.
#[must_use]
pub fn is_caller(by: &str, wanted: &str) -> bool {
    let (account, login) = by.split_once(" (").unwrap_or((by, ""));
    [
        Some(by),
        Some(account),
        account.split('@').next(),
        login.strip_suffix(')'),
    ]
    .contains(&Some(wanted))
}
