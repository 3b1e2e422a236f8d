//! Keys of the metadata that calls and rejections carry beside their messages.

/// Metadata key for a call's [`muster_types::id::RequestId`]. A call that is repeated with the same
/// id is carried out once, and gets the first response again.
pub const REQUEST_ID_METADATA: &str = "muster-request-id";

/// Metadata key for the address of the leading manager. Managers that do not lead set it when they
/// reject a call.
pub const LEADER_METADATA: &str = "muster-leader";

/// Metadata of the rejection of a cloned host's session: the address of the host that is the node.
pub const ORIGINAL_METADATA: &str = "muster-original";

/// Metadata of a rejection for lack of a leader, if a majority of the managers responds.
pub const ELECTING_METADATA: &str = "muster-electing";

/// Response metadata of a host without a manager. A host with a manager may respond differently.
pub const NO_MANAGER_METADATA: &str = "muster-no-manager";

/// Metadata of a rejection by a manager that is stopping. The next manager on this host may accept
/// the call. Repeat the call only if the rejection has [`UNTOUCHED_METADATA`] too.
pub const NEXT_MANAGER_METADATA: &str = "muster-next-manager";

/// Metadata of a rejection that concerns the id or the key that a host gives itself. The host may
/// join with others.
pub const NOT_AS_SUCH_METADATA: &str = "muster-not-as-such";

/// Metadata of an `Info` request that needs only the membership. The daemon then does not query its engine, which may
/// take seconds. It is not a field, because the access port drops the fields of this request.
pub const MEMBERSHIP_ONLY_METADATA: &str = "muster-membership-only";

/// Metadata of a rejection that came before anything was done.
pub const UNTOUCHED_METADATA: &str = "muster-untouched";

/// Metadata of a rejection after which the call may be repeated, on the leader at that time. The
/// manager that forwards calls removes it.
pub const REPEAT_METADATA: &str = "muster-repeat";

/// Metadata of a call: the [kinds of loss](muster_types::consent) that its author accepts.
pub const ACCEPT_METADATA: &str = "muster-accept";

/// Metadata of a rejection that has no other reason than missing consent: the kinds that the call must accept.
pub const NEEDS_CONSENT_METADATA: &str = "muster-needs-consent";
