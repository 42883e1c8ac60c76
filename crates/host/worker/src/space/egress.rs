//! Charges a space's output to its payers, and holds it back when their allowance is used up.
//!
//! A peer counts as anonymous until its `who` is checked. Its first messages are therefore held, not
//! refused, so that readers who use up the public allowance cannot lock members out.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use link::{ConnectionId, ToFront};
use minca_sync::close::Close;
use tokio::time::{Duration, Instant};

use crate::accounts::SpaceAccount;

/// Limits on what a space holds. Beyond them, the heaviest or the oldest connection is closed.
const MAX_HELD_BYTES: u64 = 512 << 10;
const MAX_HELD_MESSAGES: usize = 256;
const MAX_HELD_TIME: Duration = Duration::from_secs(5);

/// A request for a file counts as this many bytes, because it costs a request to the bucket.
const FILE_REQUEST_BYTES: u64 = 4 << 10;

struct Held {
    since: Instant,
    connection: ConnectionId,
    bytes: u64,
    message: ToFront,
}

/// The output of one space.
pub(super) struct Egress {
    account: Arc<SpaceAccount>,
    held: VecDeque<Held>,
}

impl Egress {
    pub(super) fn new(account: Arc<SpaceAccount>) -> Egress {
        Egress {
            account,
            held: VecDeque::new(),
        }
    }

    /// Returns the message if it may be sent now.
    pub(super) fn pass(
        &mut self,
        message: ToFront,
        is_member: impl FnOnce(ConnectionId) -> bool,
    ) -> Option<ToFront> {
        let (ToFront::Send { connection, bytes } | ToFront::SendPriority { connection, bytes }) =
            &message
        else {
            return Some(message);
        };
        let (connection, bytes) = (*connection, bytes.len() as u64);
        let is_behind = self.held.iter().any(|held| held.connection == connection);
        if !is_behind && self.account.try_send(bytes, is_member(connection)) {
            return Some(message);
        }
        self.held.push_back(Held {
            since: Instant::now(),
            connection,
            bytes,
            message,
        });
        None
    }

    /// Charges a request for a file, and returns whether it may be served.
    pub(super) fn allow_file_request(&self, is_member: bool) -> bool {
        self.account.try_send(FILE_REQUEST_BYTES, is_member)
    }

    /// The held messages that may be sent now, and a close for each connection that must give up.
    pub(super) fn release(
        &mut self,
        mut is_member: impl FnMut(ConnectionId) -> bool,
    ) -> Vec<ToFront> {
        let (mut released, mut blocked) = (Vec::new(), HashSet::new());
        for held in std::mem::take(&mut self.held) {
            if !blocked.contains(&held.connection)
                && self
                    .account
                    .try_send(held.bytes, is_member(held.connection))
            {
                released.push(held.message);
            } else {
                blocked.insert(held.connection);
                self.held.push_back(held);
            }
        }
        while let Some(connection) = self.next_to_close() {
            self.held.retain(|held| held.connection != connection);
            let code = Close::TryAgainLater.code();
            released.push(ToFront::Close { connection, code });
        }
        released
    }

    fn next_to_close(&self) -> Option<ConnectionId> {
        let oldest = self.held.front()?;
        if oldest.since.elapsed() > MAX_HELD_TIME {
            return Some(oldest.connection);
        }
        let mut totals = HashMap::<ConnectionId, u64>::new();
        for held in &self.held {
            *totals.entry(held.connection).or_default() += held.bytes;
        }
        let is_full =
            self.held.len() > MAX_HELD_MESSAGES || totals.values().sum::<u64>() > MAX_HELD_BYTES;
        let heaviest = totals
            .into_iter()
            .max_by_key(|&(connection, bytes)| (bytes, Reverse(connection)));
        heaviest
            .filter(|_| is_full)
            .map(|(connection, _)| connection)
    }
}
