//! [`Redial`], the one rule for when a command continues over a new connection.

use std::time::Duration;

use minca_sync::close::Close;

use super::reconnect::{ReconnectBackoff, requires_smaller_messages};
use super::{ConnectionError, ReplicaAccess};
use crate::replica::Replica;
use crate::replica::protocol::GainHistory;

/// A host closes the connection of a former member with this code (04 §6.3).
const NORMAL_CLOSURE: u16 = 1000;

/// Decides whether to connect to a host again: only after a lost connection that has stored or
/// confirmed new data, in either direction. An offline device therefore fails at once, and a host
/// that repeats itself causes no endless loop.
///
/// Use one value for all connections of one task to one host. A
/// [`Session`](crate::advanced::Session) has its own.
#[derive(Debug, Default)]
pub struct Redial {
    history: GainHistory,
}

impl Redial {
    /// Returns whether to repeat the step that had this `result` on the replica's last connection.
    /// If so, it first waits for about a second, or for as long as the host's close code requires.
    /// Returns `false` at once if that is longer than `max_delay`.
    pub async fn wait<T>(
        &mut self,
        replica: &mut dyn ReplicaAccess,
        result: &Result<T, ConnectionError>,
        max_delay: Duration,
    ) -> bool {
        let Err(error) = result else {
            return false;
        };
        let delay = ReconnectBackoff::default().next_delay(error.disconnect_reason());
        let is_due = self.note_failure(&mut replica.replica(), error) && delay <= max_delay;
        if is_due {
            tokio::time::sleep(delay).await;
        }
        is_due
    }

    /// Notes that `error` has ended the replica's last connection. Returns whether to redial.
    pub(crate) fn note_failure(&mut self, replica: &mut Replica, error: &ConnectionError) -> bool {
        if requires_smaller_messages(error.disconnect_reason()) {
            replica.sync_mut().reduce_message_size();
        }

        let gains = std::mem::take(replica.sync_mut().gains_mut());
        self.history.add(gains) && is_interruption(error)
    }
}

/// Returns whether the connection was lost. A host's refusal is an answer, and its caller needs it.
fn is_interruption(error: &ConnectionError) -> bool {
    match error {
        ConnectionError::Closed { code, .. } => {
            *code != Some(NORMAL_CLOSURE) && *code != Some(Close::NotAReader.code())
        }
        ConnectionError::WebSocket(_) | ConnectionError::Silent(_) => true,
        _ => false,
    }
}
