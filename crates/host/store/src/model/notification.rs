//! Change notifications by topic. They carry no data and only reduce latency: listeners also poll.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The subject of a change notification, which tells listeners which part of the database has
/// changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Topic {
    /// The worker registry or the ownership of a lease.
    Cluster,
    /// Shard owners have control changes to apply.
    Control,
    /// A flush was requested, or bucket maintenance was paused or resumed.
    Maintenance,
    /// A subscription changed.
    Subscriptions,
    /// The suspended client addresses changed.
    Addresses,
    /// The mailbox has new blobs.
    Mailbox,
}

impl Topic {
    /// Returns the payload of the topic's Postgres notification. The names must not change, because
    /// processes of different releases notify each other.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Topic::Cluster => "cluster",
            Topic::Control => "control",
            Topic::Maintenance => "maintenance",
            Topic::Subscriptions => "subscriptions",
            Topic::Addresses => "addresses",
            Topic::Mailbox => "mailbox",
        }
    }
}

/// Receives the change notifications for one [`Topic`]. It also wakes up periodically, in case a
/// notification was lost.
#[derive(Clone, Debug)]
pub struct Listener {
    notifications: watch::Receiver<()>,
    poll_interval: Duration,
    last_wake: Instant,
}

impl Listener {
    /// Waits until the topic may have changed since the last return: a notification arrived, the
    /// connection was re-established, or the poll interval passed. Cancel-safe.
    pub async fn changed(&mut self) {
        tokio::select! {
            biased;
            Ok(()) = self.notifications.changed() => {}
            () = sleep(self.poll_interval.saturating_sub(self.last_wake.elapsed())) => {}
        }
        self.last_wake = Instant::now();
    }
}

/// Delivers notifications to the listeners in this process.
#[derive(Clone, Default)]
pub(crate) struct Notifier(Arc<Mutex<HashMap<Topic, watch::Sender<()>>>>);

impl Notifier {
    pub(crate) fn listen(&self, topic: Topic, poll_interval: Duration) -> Listener {
        Listener {
            notifications: self.0.lock().entry(topic).or_default().subscribe(),
            poll_interval,
            last_wake: Instant::now(),
        }
    }

    /// Wakes this process's listeners of `topic`. Call this method only after the change is
    /// committed, or a listener may read the old state.
    pub(crate) fn wake(&self, topic: Topic) {
        self.wake_if(|other| other == topic);
    }

    pub(crate) fn wake_if(&self, matches: impl Fn(Topic) -> bool) {
        for (topic, sender) in &*self.0.lock() {
            if matches(*topic) {
                sender.send_replace(());
            }
        }
    }
}
