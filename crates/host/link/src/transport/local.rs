//! Sessions within one process, which need no copying and no extra task.

use futures::StreamExt;

use crate::channel::stream_channel;
use crate::queue::Frame;
use crate::{End, FrontEnd, LINK_QUEUE, LinkSender, Multiplexer, WorkerEnd};

impl Multiplexer {
    /// Opens a session for a front-end in this process.
    pub fn connect_local(&self) -> FrontEnd {
        let (session, frames) = self.open(false);
        let sender = LinkSender::new(self.worker_channel().clone(), move |message, permit| {
            session.receive(
                Frame {
                    message,
                    remaining: 0,
                },
                permit,
            );
        });
        End::new(sender, frames.map(|frame| frame.message))
    }
}

/// Two ends joined by plain channels, for testing a front-end or a worker alone. Messages are not
/// translated, reordered or filtered.
pub fn pair() -> (FrontEnd, WorkerEnd) {
    let (to_worker, from_front) = stream_channel(LINK_QUEUE);
    let (to_front, from_worker) = stream_channel(LINK_QUEUE);
    let to_worker = LinkSender::new(to_worker, |message, permit| permit.send(message));
    let to_front = LinkSender::new(to_front, |message, permit| permit.send(message));
    (
        End::new(to_worker, from_worker),
        End::new(to_front, from_front),
    )
}
