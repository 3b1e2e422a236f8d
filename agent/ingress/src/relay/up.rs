//! The direction from the client to the backend.

use std::task::{Context, Poll};

use bytes::BytesMut;

use super::{
    Relay, RelayAction, Transfer,
    stream::{self, Read, StepProgress, read},
};
use crate::http::ExchangeState;

impl Relay {
    pub(super) fn flush_up(&mut self, cx: &mut Context<'_>) -> Transfer {
        let Some(backend) = self.backend.as_mut().filter(|backend| !backend.is_broken) else {
            return Ok(StepProgress::No);
        };
        let moved = match backend.link.socket() {
            Some(socket) if !self.up_bulk.is_empty() => self.up_bulk.flush(socket, cx),
            Some(_) | None => stream::flush(&mut backend.link.stream(), &mut self.up, cx),
        };
        let Ok(moved) = moved else {
            // The next read returns the backend's EOF, or a response that the backend sent earlier.
            backend.is_broken = true;
            return Ok(StepProgress::Yes);
        };
        let is_up_empty = self.up.is_empty() && self.up_bulk.is_empty();
        let all_passed = self.client_closed && is_up_empty && self.held.is_empty();
        let link = &mut backend.link;
        if all_passed && !self.up_shut && stream::shutdown(&mut link.stream(), cx).is_ready() {
            self.up_shut = true;
            return Ok(StepProgress::Yes);
        }
        Ok(moved)
    }

    pub(super) fn fill_up(&mut self, cx: &mut Context<'_>) -> Transfer {
        if !self.held.is_empty() {
            return self.let_through(cx);
        }
        let has_room = self.is_up_empty()
            && !self
                .backend
                .as_ref()
                .is_some_and(|backend| backend.is_broken);
        if self.client_closed || !has_room {
            return Ok(StepProgress::No);
        }
        let unseen = self.tracker.unseen_request();
        if let Some(backend) = &mut self.backend
            && let Some(socket) = backend.link.socket()
            && self.up_bulk.takes(unseen)
        {
            return match self.up_bulk.fill(&self.client, unseen, cx) {
                Poll::Pending => Ok(StepProgress::No),
                Poll::Ready(Ok(Read::Bytes(bytes))) => {
                    self.tracker.skip_request(bytes);
                    backend.is_broken |= self.up_bulk.flush(socket, cx).is_err();
                    backend.sends_unseen();
                    Ok(StepProgress::Yes)
                }
                Poll::Ready(Ok(Read::Eof)) => {
                    self.client_closed = true;
                    Ok(StepProgress::Yes)
                }
                Poll::Ready(Err(_)) => Err(RelayAction::Close),
            };
        }
        let held = &mut self.held;
        let bulk = &mut self.up_bulk;
        match read(&mut self.client, cx, |bytes, _| {
            bulk.saw(bytes.len());
            held.extend_from_slice(bytes)
        }) {
            Poll::Pending => {
                if self.tracker.state() == ExchangeState::Fresh {
                    self.visit.idles();
                }
                Ok(StepProgress::No)
            }
            Poll::Ready(Ok(Read::Bytes(()))) => {
                if self.down_closed && self.backend.is_none() {
                    // These bytes are too late for any backend. They are read because a close with
                    // unread data would cut off the response.
                    self.held.clear();
                    return Ok(StepProgress::Yes);
                }
                if self.begins_request() {
                    self.visit.on_request();
                }
                self.let_through(cx)?;
                Ok(StepProgress::Yes)
            }
            Poll::Ready(Ok(Read::Eof)) => {
                self.client_closed = true;
                Ok(StepProgress::Yes)
            }
            Poll::Ready(Err(_)) => Err(RelayAction::Close),
        }
    }

    /// Returns whether the client's next byte belongs to a new request.
    fn begins_request(&self) -> bool {
        match self.tracker.state() {
            ExchangeState::Fresh | ExchangeState::Between => true,
            ExchangeState::Busy { .. } | ExchangeState::Last | ExchangeState::Opaque => false,
        }
    }

    /// Passes on those held bytes that the backend may have.
    fn let_through(&mut self, cx: &mut Context<'_>) -> Transfer {
        let is_up_empty = self.is_up_empty();
        let begins = self.begins_request();
        let Some(backend) = self
            .backend
            .as_mut()
            .filter(|backend| is_up_empty && !backend.is_broken)
        else {
            return Ok(StepProgress::No);
        };
        if self.tracker.state() == ExchangeState::Between && backend.poll_leaving(cx).is_ready() {
            return Ok(StepProgress::No);
        }
        let passed = self.tracker.request(&self.held);
        if passed == 0 {
            return Ok(StepProgress::No);
        }
        if begins {
            backend.begin_request();
            self.visit.on_request();
        }
        let bytes = self.held.split_to(passed);
        backend.sends(&bytes);
        if stream::write(&mut backend.link.stream(), &bytes, &mut self.up, cx).is_err() {
            backend.is_broken = true;
        }
        if self.held.is_empty() {
            self.held = BytesMut::new();
        }
        Ok(StepProgress::Yes)
    }
}
