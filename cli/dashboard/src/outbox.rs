//! The queue through which logs and terminals send messages to their browser tab.

use serde_json::Value;
use tokio::sync::mpsc;

/// Messages for the browser. A sender waits for a slow one.
pub(crate) type Outbox = mpsc::Sender<Value>;
