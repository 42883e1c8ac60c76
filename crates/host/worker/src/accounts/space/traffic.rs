//! Counts a space's traffic against its payers' allowances. Once the allowances are used up,
//! traffic waits for its turn at one payer's minimum rate.

use minca_hosting::allowances::{Scope, Traffic};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Duration, Instant, sleep};

use super::{POLL_INTERVAL, Payer, SpaceAccount, State};
use crate::accounts::Membership;
use crate::accounts::rate::{MAX_TURN_BYTES, Priority, Urgency};

/// The number of bucket writes that are charged for one segment or file part. The number includes
/// the accompanying writes of the checkpoint and the metadata backup.
const WRITES_PER_OBJECT: u64 = 3;

/// At the minimum rate, one write to the bucket counts as this many bytes of egress. The write
/// costs the host about as much money as sending that many bytes.
const BYTES_PER_WRITE: u64 = 56_000;

/// Why work must wait for the minimum rate, and whether the work is for a member.
#[derive(Clone, Copy)]
pub(super) enum SlowdownCause {
    /// Every payer has used up its allowance for this kind of traffic.
    Allowance(Traffic, Membership),
    /// The data fits under the payer's ceiling only if the payer's retained data is not counted.
    Storage(Membership),
}

impl SpaceAccount {
    /// Whether the traffic of every payer of the space is limited by allowances.
    pub(crate) fn has_limits(&self) -> bool {
        self.state
            .lock()
            .payers
            .iter()
            .all(|payer| payer.plan.is_some())
    }

    /// Charges `bytes` of egress for a peer. Returns false without charging if every payer has used
    /// up its allowance.
    pub(crate) fn try_send(&self, bytes: u64, membership: Membership) -> bool {
        let mut state = self.state.lock();
        state.egress += bytes;
        self.try_charge(&mut state, Traffic::Egress, bytes, membership)
    }

    /// Waits until the minimum rate admits `bytes` of egress for a peer, and then charges them.
    pub(crate) async fn wait_to_send(&self, bytes: u64, membership: Membership, urgency: Urgency) {
        let cause = SlowdownCause::Allowance(Traffic::Egress, membership);
        self.wait_for_rate(cause, urgency, bytes).await;
        self.charge(Traffic::Egress, bytes, membership);
    }

    /// Tries to take the slot that lets a file request stay open while it waits for the minimum
    /// rate. Returns `None` if the slot is taken or the request need not wait. A payer has only
    /// three slots: for personal spaces, for public traffic and for the rest. The slots are few
    /// because the host sends keepalive messages for each waiting request, and many such messages
    /// would use up the payer's minimum rate.
    pub(crate) fn try_file_slot(&self, membership: Membership) -> Option<OwnedMutexGuard<()>> {
        let cause = SlowdownCause::Allowance(Traffic::Egress, membership);
        let (payer, scope) = self.slowing_payer(cause)?;
        payer.usage.rate().try_file_slot(scope)
    }

    /// Charges the bucket writes for `objects` objects without waiting. If the allowance is used
    /// up, the charge delays the payer's later writes instead.
    pub(crate) fn charge_objects(&self, objects: u64) {
        let traffic = Traffic::BucketWrites;
        let writes = objects * WRITES_PER_OBJECT;
        if let Some((payer, _)) =
            self.slowing_payer(SlowdownCause::Allowance(traffic, Membership::Member))
        {
            payer.charge_rate(writes * BYTES_PER_WRITE);
        }
        self.charge(traffic, writes, Membership::Member);
    }

    /// Charges the bucket writes for `objects` objects. If the allowance is used up, first waits
    /// for the minimum rate, even if `objects` is zero.
    pub(super) async fn wait_to_write(
        &self,
        objects: u64,
        membership: Membership,
        urgency: Urgency,
    ) {
        let traffic = Traffic::BucketWrites;
        let writes = objects * WRITES_PER_OBJECT;
        if !self.try_charge(&mut self.state.lock(), traffic, writes, membership) {
            let cause = SlowdownCause::Allowance(traffic, membership);
            self.wait_for_rate(cause, urgency, writes * BYTES_PER_WRITE)
                .await;
            self.charge(traffic, writes, membership);
        }
    }

    /// Estimates how many new segments the backup needs for a further `bytes` of versions.
    pub(super) fn segments_for(&self, bytes: u64) -> u64 {
        let state = self.state.lock();
        match state.flush_at.filter(|at| *at > Instant::now()) {
            Some(_) => (state.unflushed + bytes) / self.accounts.segment_bytes,
            None => 1 + bytes / self.accounts.segment_bytes,
        }
    }

    /// Adds `bytes` of versions to the estimate of the space's unflushed data, after their bucket
    /// writes have been charged. `segments_for` uses the estimate, so that a segment is not charged
    /// twice.
    pub(super) fn add_unflushed(&self, bytes: u64) {
        let mut state = self.state.lock();
        let now = Instant::now();
        if state.flush_at.is_none_or(|at| at <= now) {
            state.flush_at = Some(now + self.accounts.flush_after);
            state.unflushed = 0;
        }
        state.unflushed = (state.unflushed + bytes) % self.accounts.segment_bytes;
    }

    /// Waits until a payer's minimum rate has admitted `bytes`, or until `cause` no longer applies.
    /// A large amount is admitted in several turns, so that other work can go in between.
    pub(super) async fn wait_for_rate(
        &self,
        cause: SlowdownCause,
        urgency: Urgency,
        mut bytes: u64,
    ) {
        while let Some((payer, scope)) = self.slowing_payer(cause) {
            let rate = payer.usage.rate();
            let priority = Priority::new(scope, urgency);
            let _first_in_line = rate.queue(priority).await;
            loop {
                let delay = rate.delay(priority);
                if delay == Duration::ZERO {
                    break;
                }
                sleep(delay.min(POLL_INTERVAL)).await;
                // A failure is ignored: the store's middleware logs it, and the next iteration
                // tries again.
                let _ = self.current_payers(POLL_INTERVAL).await;
                if self.slowing_payer(cause).is_none() {
                    return;
                }
            }
            payer.charge_rate(bytes.min(MAX_TURN_BYTES));
            bytes = bytes.saturating_sub(MAX_TURN_BYTES);
            if bytes == 0 {
                return;
            }
        }
    }

    /// Returns the payer at whose minimum rate the work must wait, and the scope of the work.
    /// Returns `None` if `cause` does not apply, so the work need not wait.
    fn slowing_payer(&self, cause: SlowdownCause) -> Option<(Payer, Scope)> {
        let state = self.state.lock();
        let mut payers = state.payers.iter();
        let (payer, membership) = match cause {
            SlowdownCause::Allowance(traffic, membership) => {
                if self
                    .payer_with_allowance(&state, traffic, membership)
                    .is_some()
                {
                    return None;
                }
                (
                    payers.min_by_key(|payer| payer.usage.rate().backlog())?,
                    membership,
                )
            }
            SlowdownCause::Storage(membership) => {
                if payers.clone().any(|payer| payer.ceiling().is_none()) {
                    return None;
                }
                let id = state.slowed_by_storage?;
                (payers.find(|payer| payer.usage.payer() == id)?, membership)
            }
        };
        Some((payer.clone(), self.scope(&state, payer, membership)))
    }

    fn payer_with_allowance<'a>(
        &self,
        state: &'a State,
        traffic: Traffic,
        membership: Membership,
    ) -> Option<&'a Payer> {
        let mut payers = state.payers.iter();
        payers.find(|payer| payer.has_allowance(traffic, self.scope(state, payer, membership)))
    }

    fn try_charge(
        &self,
        state: &mut State,
        traffic: Traffic,
        amount: u64,
        membership: Membership,
    ) -> bool {
        let Some(payer) = self.payer_with_allowance(state, traffic, membership) else {
            state.is_slowed = true;
            return false;
        };
        let scope = self.scope(state, payer, membership);
        payer.usage.charge(traffic, scope, amount);
        true
    }

    /// Charges `amount` to a payer, even if every payer has used up its allowance.
    fn charge(&self, traffic: Traffic, amount: u64, membership: Membership) {
        match self.slowing_payer(SlowdownCause::Allowance(traffic, membership)) {
            Some((payer, scope)) => payer.usage.charge(traffic, scope, amount),
            None => _ = self.try_charge(&mut self.state.lock(), traffic, amount, membership),
        }
    }
}
