//! Promises that managers make in their responses to each other: which leaders they will never follow
//! again. The simulation reads them from the bytes of the messages, to check from outside that the
//! managers keep them.

use std::io;

use muster_types::version::Term;
use serde::Deserialize;

use crate::{
    consensus::{
        Vote, term_of,
        wire::{self, Appended, Envelope, Reply, VoteGiven},
    },
    platform::{Store, transport::Call},
    storage,
};

/// A promise to everyone, for ever: the manager never again votes for or follows the leader of an
/// earlier term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promise {
    /// Made to a candidate: the manager votes for it.
    Vote(Term),
    /// Made to a leader: the manager follows it.
    Follow(Term),
    /// Made to a sender that was rejected: the manager follows another, or has voted for another.
    Another(Term),
}

impl Promise {
    #[must_use]
    pub fn term(&self) -> Term {
        match self {
            Promise::Vote(term) | Promise::Follow(term) | Promise::Another(term) => *term,
        }
    }
}

/// The part of a message that a promise needs. Decoding skips the entries.
#[derive(Deserialize)]
struct VoteHeader {
    vote: Vote,
}

/// Returns the promise that a manager makes by this response to this message. None if it makes none,
/// or if the response is not from a manager.
#[must_use]
pub fn given(call: Call, message: &[u8], response: &[u8]) -> Option<Promise> {
    match call {
        Call::Vote => match wire::decode(response).ok()? {
            Reply::Given(VoteGiven {
                vote,
                vote_granted: true,
                ..
            }) => Some(Promise::Vote(term(&vote))),
            Reply::Given(VoteGiven {
                vote,
                vote_granted: false,
                ..
            }) => Some(Promise::Another(term(&vote))),
            Reply::Rejected(_) | Reply::DiskFull => None,
        },
        Call::Append => match wire::decode(response).ok()? {
            Reply::Given(Appended::Success | Appended::PartialSuccess(_) | Appended::Conflict)
            | Reply::DiskFull => {
                let request: Envelope<VoteHeader> = wire::decode(message).ok()?;
                Some(Promise::Follow(term(&request.body.vote)))
            }
            Reply::Given(Appended::HigherVote(vote)) => Some(Promise::Another(term(&vote))),
            Reply::Rejected(_) => None,
        },
        Call::Elect => None,
    }
}

/// Returns the promise that a manager's store has recorded. None if the manager never made one.
pub fn kept(store: &dyn Store) -> io::Result<Option<Term>> {
    Ok(storage::log::vote_of(store)?.map(|vote| term(&vote)))
}

fn term(vote: &Vote) -> Term {
    term_of(*vote.leader_id())
}
