//! The two formats of the log that this version writes.
//!
//! Managers are upgraded one at a time, so a log has readers of two versions. An entry has the previous format unless
//! the previous release would misread it. `command/format.rs` lists those commands, which wait for the last manager.
//! Older formats are only read, by the rules in [`crate::migrate`]. ADR 7 says what needs a new format.

/// The format of this version. An entry of a newer format stops a manager with a clear message. It is never skipped.
pub const LOG_FORMAT: u16 = 17;

/// The format of the previous release, version 0.3.
pub const PREVIOUS_LOG_FORMAT: u16 = 16;
