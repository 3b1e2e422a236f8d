//! Numbers with types of their own, so they cannot be mistaken for one another.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! number {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(out)
            }
        }
    )*};
}

number! {
    /// Number of the command that last changed an object. Commands are counted one by one, although
    /// an entry of the Raft log can hold several. A writer names the version that it read.
    Version,
    /// Number of the command that assigned a task to its node. The higher fence wins, on both sides
    /// of the session.
    Fence,
    /// Number of the command that gave a service's task template its present content. Two tasks
    /// with the same number run the same template.
    TemplateVersion,
    /// Term of one leader: its Raft term combined with its own Raft id. A later leader has a higher
    /// one.
    Term,
    /// Number of a manager in the Raft group. It is never reused: a manager that has lost its store
    /// returns with another one.
    RaftId,
    /// Number of the content of a stored file: 1, 2 and so on.
    Revision,
}

impl Revision {
    pub const FIRST: Self = Self(1);
}
