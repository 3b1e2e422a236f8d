//! A user's confirmation of a command that can lose something.

/// Whether a command continues where it would otherwise fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Force {
    No,
    Yes,
}
