//! Delivers a client's events to each of its [`Events`] streams.

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use futures::{Stream, StreamExt};
use parking_lot::Mutex;

use super::events::{Event, EventQueue, MAX_NOTICES};
use super::notice::Notice;
use super::watchers::Watchers;

/// A [`Stream`] of a client's changes, connection states and notices, from
/// [`Client::events`](crate::Client::events). Each stream receives every event.
pub struct Events {
    inbox: Arc<Mutex<Inbox>>,
}

#[derive(Default)]
struct Inbox {
    queue: EventQueue,
    reader: Option<Waker>,
    has_ended: bool,
}

impl Inbox {
    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

impl Events {
    /// Returns the next event. This is cancel-safe, so it can be a branch of `tokio::select!`.
    ///
    /// Returns `None` once the client and all its handles have been dropped, or its background task
    /// has ended with a panic or with its runtime.
    pub async fn next(&mut self) -> Option<Event> {
        StreamExt::next(self).await
    }
}

impl Stream for Events {
    type Item = Event;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Event>> {
        let mut inbox = self.inbox.lock();
        let event = inbox.queue.pop();
        if event.is_some() || inbox.has_ended {
            return Poll::Ready(event);
        }
        inbox.reader = Some(context.waker().clone());
        Poll::Pending
    }
}

impl fmt::Debug for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Events").finish_non_exhaustive()
    }
}

/// The streams of one client.
#[derive(Default)]
pub(crate) struct Subscribers {
    state: Mutex<State>,
    watchers: Watchers,
}

#[derive(Default)]
struct State {
    inboxes: Vec<Weak<Mutex<Inbox>>>,
    /// The latest notices from times without a stream.
    unread: VecDeque<Notice>,
    failure_count: u64,
}

impl State {
    fn has_streams(&mut self) -> bool {
        self.inboxes.retain(|inbox| inbox.strong_count() > 0);
        !self.inboxes.is_empty()
    }

    fn push(&self, event: &Event) {
        for inbox in self.inboxes.iter().filter_map(Weak::upgrade) {
            let mut inbox = inbox.lock();
            inbox.queue.push(event.clone());
            inbox.wake();
        }
    }
}

impl Subscribers {
    pub(crate) fn watchers(&self) -> &Watchers {
        &self.watchers
    }

    /// Adds a stream, which starts with the unread notices.
    pub(crate) fn subscribe(&self) -> Events {
        let mut state = self.state.lock();
        let mut inbox = Inbox::default();
        for notice in state.unread.drain(..) {
            inbox.queue.push(Event::Notice(Arc::new(notice)));
        }
        let inbox = Arc::new(Mutex::new(inbox));
        state.inboxes.push(Arc::downgrade(&inbox));
        Events { inbox }
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.state.lock().has_streams()
    }

    pub(crate) fn push(&self, event: Event) {
        self.state.lock().push(&event);
    }

    /// Sends a notice to the streams, or keeps it if there is none.
    pub(crate) fn notify(&self, notice: Notice) {
        let mut state = self.state.lock();
        state.failure_count += u64::from(notice.is_failure());
        if state.has_streams() {
            return state.push(&Event::Notice(Arc::new(notice)));
        }
        if state.unread.len() == MAX_NOTICES {
            let harmless = state.unread.iter().position(|old| !old.is_failure());
            state.unread.remove(harmless.unwrap_or(0));
        }
        state.unread.push_back(notice);
    }

    pub(crate) fn take_notices(&self) -> Vec<Notice> {
        self.state.lock().unread.drain(..).collect()
    }

    pub(crate) fn has_unread_failure(&self) -> bool {
        self.state.lock().unread.iter().any(Notice::is_failure)
    }

    /// Returns the number of failures that have been reported as notices.
    pub(crate) fn failure_count(&self) -> u64 {
        self.state.lock().failure_count
    }

    /// Ends the current streams after their unread events.
    pub(crate) fn end_streams(&self) {
        let inboxes = std::mem::take(&mut self.state.lock().inboxes);
        for inbox in inboxes.iter().filter_map(Weak::upgrade) {
            let mut inbox = inbox.lock();
            inbox.has_ended = true;
            inbox.wake();
        }
    }
}

impl Drop for Subscribers {
    fn drop(&mut self) {
        self.end_streams();
    }
}
