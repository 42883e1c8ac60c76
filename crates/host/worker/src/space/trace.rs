//! Follows messages through a space's engine, which knows nothing of spans.
//!
//! A commit serves all messages verified since the previous one. Its span is a child of the first
//! message's `receive` span, and links to the others.

use engine::{Event, JobId};
use instrumentation::span;
use tracing::Span;

/// Bounds the spans kept open by messages that lead to no commit, such as duplicates.
const MAX_VERIFIED: usize = 32;

/// The `receive` spans of the messages in progress. Empty while tracing is off.
#[derive(Default)]
pub(super) struct WriteTrace {
    /// The message that the engine is handling.
    current: Option<Span>,
    verifying: Vec<(JobId, Span)>,
    verified: Vec<Span>,
    committing: Option<Span>,
}

impl WriteTrace {
    pub(super) fn received(&mut self, message: Span) {
        self.current = Some(message);
    }

    /// Call before the engine handles `event`. Keep the result until its effects are executed.
    pub(super) fn before(&mut self, event: &Event) -> Option<Span> {
        match event {
            Event::Verified { job, .. } => {
                let index = self.verifying.iter().position(|(id, _)| id == job)?;
                let (_, message) = self.verifying.swap_remove(index);
                if self.verified.len() < MAX_VERIFIED {
                    self.verified.push(message);
                }
                None
            }
            Event::Committed { outcome, .. } => {
                let message = self.committing.take().filter(|_| outcome.is_ok())?;
                Some(span!(&message, "ack"))
            }
            _ => None,
        }
    }

    /// Call after an event's effects are executed.
    pub(super) fn after(&mut self, is_ingesting: bool) {
        self.current = None;
        if !is_ingesting {
            self.verified.clear();
        }
    }

    /// A throttled message or a restored segment starts a trace of its own.
    pub(super) fn verify(&mut self, job: JobId, versions: usize) -> Span {
        let message = self.current.take().unwrap_or_else(|| span!(None, "ingest"));
        let span = span!(&message, "verify", versions);
        if !message.is_disabled() {
            self.verifying.push((job, message));
        }
        span
    }

    pub(super) fn commit(&mut self, versions: usize) -> Span {
        let mut messages = self.verified.drain(..);
        self.committing = messages.next();
        let parent = self.committing.as_ref().and_then(Span::id);
        let span = span!(parent, "commit", versions);
        for message in messages {
            span.follows_from(&message);
        }
        span
    }
}
