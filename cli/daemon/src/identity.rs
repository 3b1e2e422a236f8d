//! What this host is in its cluster: its ids, its role and its keys.

pub(crate) mod record;
pub(crate) mod stored_identity;
