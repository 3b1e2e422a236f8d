//! Moves, backups, restores and verifications of volumes.
//!
//! Each operation is a row of the replicated state with a step and a deadline, so any leader can continue it.
//!
//! | Operation | Steps |
//! |---|---|
//! | move | `Prepare` the target, `Copy`, `Stop`, `FinalCopy` |
//! | backup | `Prepare` the repository, `Copy`, `Stop` and `FinalCopy` as its method needs them, `Upload` |
//! | restore | `Copy`, `Stop` |
//! | restore of [dumps] | `Copy`, `Start`, `Check`, `Clean`, `Upload`, `Stop` |
//! | restore of a path in place | `Copy` |
//! | [verification] | `Prepare` chooses the backup, `Copy`, `Start`, `Check`, `Clean` |
//!
//! Invariants:
//! - A volume has one operation at a time.
//! - During `Stop` and `FinalCopy` the volume is *held*: no task is placed with it. `Stop` is complete only when its
//!   node has reported the exit of every task. A restore does not wait for a node that is down.
//! - `Stop` begins only when no task of a job writes to the volume, because such a task cannot start again.
//! - Only the command that completes the last step changes the node and the generation. Any failure before it
//!   releases the volume, and its tasks start again where they were. [`returns`] undoes a move afterwards.

pub mod backups;
pub mod default_backups;
pub mod driver;
pub mod dumps;
pub mod groups;
pub mod last_round;
pub mod lost_homes;
pub mod moves;
pub mod origins;
pub mod returns;
pub mod stack_moves;
pub mod standby_orders;
pub mod standbys;
pub mod verification;
