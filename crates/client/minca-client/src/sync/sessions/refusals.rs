//! Asks a host why it has refused a handshake, and waits for a host that is restoring.

use std::time::Duration;

use minca_hosting::status::RestoreState;
use minca_record::content_id::ContentId;
use minca_record::url::RelayUrl;
use minca_sync::close::Close;
use tokio::time::Instant;

use super::warnings::{TIMEOUT, is_simulated, space_status, stated_error};
use crate::account::origin_of;
use crate::network::connection::ConnectError;
use crate::network::connection::reconnect::DisconnectReason;
use crate::network::hosting::api::HostClient;
use crate::reports::{ClientError, Result};

/// The bounds of the delay between two attempts. Within them, the time waited doubles each time.
const MIN_DELAY: Duration = Duration::from_millis(250);
const MAX_DELAY: Duration = Duration::from_secs(10);

/// The id of no space.
const NO_SPACE: ContentId = ContentId::from_digest([0; 32]);

/// Returns the cause that the host of `node` states for a failed handshake, or else `error`.
pub(crate) async fn explain_refusal(
    node: &str,
    space: ContentId,
    error: ConnectError,
) -> ClientError {
    let error = ClientError::Connect(error);
    let is_denied = error.is_admission_denied();
    let is_unavailable =
        is_closed_with(&error, Close::CouldNotOpen) || is_closed_with(&error, Close::TryAgainLater);
    if !is_denied && !is_unavailable {
        return error;
    }
    let Some((origin, status)) = space_status(node, space).await else {
        return error;
    };

    // The space's restore may have ended since the handshake.
    let restore = status.restore;
    let is_restoring = restore.is_space_restoring || (is_unavailable && restore.is_host_restoring);
    match stated_error(origin, space, status) {
        Some(stated) if is_denied => stated,
        _ if is_restoring => ClientError::AwaitingRestore,
        _ => error,
    }
}

/// Returns how a restore affects `space` at the host of `node`. A host that does not say reports
/// nothing.
pub(crate) async fn restore_state(node: &str, space: ContentId) -> RestoreState {
    let status = space_status(node, space).await;
    status.map(|(_, status)| status.restore).unwrap_or_default()
}

/// Returns whether `relay` belongs to a host that is restoring, and may thus lack links.
pub(crate) async fn is_relay_restoring(relay: &RelayUrl) -> bool {
    let address = relay.to_string();
    let Some(origin) = origin_of(&address).filter(|_| !is_simulated(&address)) else {
        return false;
    };
    let client = HostClient::new(&origin).with_timeout(TIMEOUT);
    let Ok(host) = client.describe().await else {
        return false;
    };
    let response = client.space_subscription(host.did, NO_SPACE).status().await;
    response.is_ok_and(|response| response.status.restore.is_host_restoring)
}

fn is_closed_with(error: &ClientError, close: Close) -> bool {
    error.disconnect_reason() == Some(DisconnectReason::Closed(close.code()))
}

/// One call's wait for a host that cannot serve it yet.
pub(crate) struct RestoreWait {
    started_at: Instant,
    timeout: Duration,
}

impl RestoreWait {
    pub(crate) fn start(timeout: Duration) -> RestoreWait {
        RestoreWait {
            started_at: Instant::now(),
            timeout,
        }
    }

    /// Returns when to try again after `error`, or `None` if the call must fail with it.
    pub(crate) fn next_delay(&self, error: &ClientError) -> Option<Duration> {
        let elapsed = self.started_at.elapsed();
        let remaining = self.timeout.saturating_sub(elapsed);
        if remaining.is_zero() {
            return None;
        }
        match error {
            ClientError::AwaitingRestore | ClientError::LinkAwaitsRestore => {
                Some(elapsed.clamp(MIN_DELAY, MAX_DELAY).min(remaining))
            }
            // A host that states no cause may be overloaded, so the delay of 04 §8 applies.
            ClientError::Connect(_) if is_closed_with(error, Close::TryAgainLater) => {
                let delay = error.disconnect_reason()?.min_delay();
                (delay < remaining).then_some(delay)
            }
            _ => None,
        }
    }

    /// Repeats `attempt` for as long as [`next_delay`](RestoreWait::next_delay) allows.
    pub(crate) async fn run<T, F: Future<Output = Result<T>>>(
        self,
        attempt: impl Fn() -> F,
    ) -> Result<T> {
        loop {
            let result = Box::pin(attempt()).await;
            let error = result.as_ref().err();
            match error.and_then(|error| self.next_delay(error)) {
                Some(delay) => tokio::time::sleep(delay).await,
                None => return result,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::connection::DialError;

    /// Returns the seconds after which a call that always gets `error` fails.
    async fn seconds_waited(error: impl Fn() -> ClientError) -> u64 {
        let started_at = Instant::now();
        let wait = RestoreWait::start(Duration::from_secs(60));
        let result = wait.run(|| async { Err::<(), _>(error()) }).await;
        assert_eq!(result.unwrap_err().to_string(), error().to_string());
        started_at.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_host_that_asks_for_patience_is_awaited() {
        let closed = |close: Close| {
            let code = Some(close.code());
            let reason = String::new();
            ClientError::Connect(DialError::Closed { code, reason }.into())
        };
        assert_eq!(seconds_waited(|| ClientError::AwaitingRestore).await, 60);
        assert_eq!(seconds_waited(|| ClientError::LinkAwaitsRestore).await, 60);
        assert_eq!(seconds_waited(|| closed(Close::TryAgainLater)).await, 30);
        assert_eq!(seconds_waited(|| closed(Close::NotAReader)).await, 0);
        assert_eq!(seconds_waited(|| closed(Close::CouldNotOpen)).await, 0);
    }
}
