//! Prepares a device's file requests for a close that invites a redial.
//!
//! The reference client's requests outlive their socket, and one that has received a chunk asks for
//! the next even without a socket. That request hears nothing, and can block the space's files
//! after the next welcome. A request that has only received an empty frame just fails.

use crate::connection::delivery::Delivery;
use crate::connection::peer::{Disconnect, Peer};
use std::time::Duration;
use tokio::time::Instant;

/// The time that a device gets to react to the output before its pong.
const REACTION_TIME: Duration = Duration::from_secs(1);

const MAX_DURATION: Duration = Duration::from_secs(10);

/// Ends the open replies, and answers new requests with empty frames until the device has reacted
/// to all output. Fails if the socket ends meanwhile.
pub(super) async fn settle_requests(
    peer: &mut Peer,
    delivery: &mut Delivery,
) -> Result<(), Disconnect> {
    let mut deadline = Instant::now() + MAX_DURATION;
    let mut has_pinged = false;
    peer.postpone_close();

    loop {
        let now = Instant::now();
        delivery.answer_file_requests(peer);
        if has_pinged && peer.socket.is_ping_answered() {
            deadline = deadline.min(now + REACTION_TIME);
        }
        if deadline <= now || !delivery.wants_input() {
            return Ok(());
        }

        // A ping overtakes queued messages.
        if !has_pinged && peer.permit.inbox.unsent_bytes() == 0 {
            if !delivery.expects_file_request(now) {
                return Ok(());
            }
            peer.socket.queue_numbered_ping();
            has_pinged = true;
        }
        delivery.relay(peer, deadline).await?;
    }
}
