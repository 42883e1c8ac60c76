//! Traces messages through a space's engine, which has no tracing spans of its own.
//!
//! One commit covers all messages that were verified since the previous commit. The commit's span
//! is a child of the first message's `receive` span, and links to the spans of the other messages.

use engine::{Event, JobId};
use instrumentation::span;
use tracing::Span;

/// The most tracing spans of verified messages that are kept until the next commit. A limit is
/// needed because some messages, such as duplicates, never lead to a commit, so their spans could
/// pile up.
const MAX_VERIFIED: usize = 32;

/// The `receive` tracing spans of the messages whose versions are being verified or committed.
/// Empty while tracing is off.
#[derive(Default)]
pub(super) struct WriteTrace {
    /// The span of the message that the engine is handling.
    current: Option<Span>,
    verifying: Vec<(JobId, Span)>,
    verified: Vec<Span>,
    committing: Option<Span>,
}

impl WriteTrace {
    pub(super) fn received(&mut self, message: Span) {
        self.current = Some(message);
    }

    /// Updates the trace before the engine handles `event`. After a successful commit, returns an
    /// `ack` span, which the caller must keep until the event's effects are executed.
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

    /// Drops the spans that are no longer needed. Call this after an event's effects are executed.
    pub(super) fn after(&mut self, is_ingesting: bool) {
        self.current = None;
        if !is_ingesting {
            self.verified.clear();
        }
    }

    /// Starts the span of a verification, as a child of the current message's span. If there is no
    /// current message, as for a throttled message or a restored segment, a new trace begins.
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
