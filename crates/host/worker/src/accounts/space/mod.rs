//! Resource accounting for one open space. Usage is charged to a payer of the space that is still
//! within its limits.
//!
//! `storage` reserves storage under the payers' ceilings, and `traffic` applies their allowances.

mod storage;
mod traffic;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use engine::{CpuAccount, Millis};
use minca_hosting::allowances::Scope;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use parking_lot::Mutex;
use store::StoreError;
use tokio::time::{Duration, Instant};

use super::cpu::Consumer;
use super::usage::PayerUsage;
use super::{Accounts, Claimant, Membership, MemoryShare, Payer};
use crate::scheduling::{IndexEntry, PayerId};
use storage::{ReservationRequest, Reservations};

/// How long an open space may use its cached list of payers before it reads the list again.
const PAYERS_TTL: Duration = Duration::from_secs(60);

/// How often a space that has reached a limit checks whether the limit still applies.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

/// The bytes that a space must have sent since it last read its list of payers, before the list's
/// age alone causes a background refresh. A space that sends little therefore causes no periodic
/// database reads.
const MIN_EGRESS: u64 = 64 << 10;

/// Counts one space's use of resources.
pub(crate) struct SpaceAccount {
    accounts: Arc<Accounts>,
    space: ContentId,
    /// The payer that is charged for the space's memory, CPU time and sockets.
    primary: Arc<PayerUsage>,
    _indexed: IndexEntry,
    founders: OnceLock<Vec<Did>>,
    state: Mutex<State>,
    /// The space's storage reservations. The lock is held while reserving, because each reservation
    /// replaces the previous one.
    storage: tokio::sync::Mutex<Reservations>,
    /// `ingesting` counts the bytes of the messages that are being ingested. `uploading` counts the
    /// bytes of the file parts that are being uploaded.
    ingesting: AtomicU64,
    uploading: AtomicU64,
}

struct State {
    payers: Arc<[Payer]>,
    read_at: Instant,
    /// Bytes sent since `read_at`.
    egress: u64,
    sockets: usize,
    is_private: bool,
    /// Whether the access history names more than one account.
    is_shared: bool,
    /// The smallest storage request that was refused and has not fitted since.
    refused_request: Option<ReservationRequest>,
    /// The account of the last member whose write was refused. Cleared together with
    /// `refused_request`.
    refused_account: Option<Did>,
    /// The payer at whose minimum rate the space's writes must wait, or `None` if they need not
    /// wait. Writes wait if the last storage reservation fitted under the payer's ceiling only when
    /// the payer's retained data (stored, but no longer served) was left out of the total.
    slowed_by_storage: Option<PayerId>,
    /// Whether some traffic found every payer's allowance used up since `poll_for_storage` last
    /// started a poll.
    is_slowed: bool,
    is_polling: bool,
    /// When the next flush of the space is expected. The bucket writes of that flush have already
    /// been charged to a payer.
    flush_at: Option<Instant>,
    unflushed: u64,
    /// An upper bound of the space's size, in bytes. `None` unless the space is hosted only as a
    /// carry space.
    carry_bytes: Option<u64>,
}

impl SpaceAccount {
    /// Reads the space's payers from the database, and starts counting the space's use of
    /// resources.
    pub(crate) async fn open(
        accounts: &Arc<Accounts>,
        space: ContentId,
    ) -> Result<Arc<SpaceAccount>, StoreError> {
        let payers = accounts.payers(space).await?;
        let primary = accounts
            .memory
            .choose_payer(payers.iter().map(|payer| payer.usage.payer()));
        let primary = Arc::clone(&payers[primary].usage);
        Ok(Arc::new(SpaceAccount {
            accounts: Arc::clone(accounts),
            space,
            _indexed: accounts.index.insert(space, primary.payer()),
            primary,
            founders: OnceLock::new(),
            state: Mutex::new(State {
                payers: payers.into(),
                read_at: Instant::now(),
                egress: 0,
                sockets: 0,
                is_private: true,
                is_shared: false,
                refused_request: None,
                refused_account: None,
                slowed_by_storage: None,
                is_slowed: false,
                is_polling: false,
                flush_at: None,
                unflushed: 0,
                carry_bytes: None,
            }),
            storage: tokio::sync::Mutex::default(),
            ingesting: AtomicU64::new(0),
            uploading: AtomicU64::new(0),
        }))
    }

    /// Records the space's founders. If a payer is not among them, the space's usage counts in that
    /// payer's `Scope::Joined`.
    pub(crate) fn set_founders(&self, constitution: &Constitution) {
        let founders = constitution
            .founders()
            .iter()
            .filter_map(|founder| Did::parse(founder.as_str()?).ok());
        self.founders.get_or_init(|| founders.collect());
    }

    pub(crate) fn space(&self) -> ContentId {
        self.space
    }

    /// The payer that is charged for the space's memory, CPU time and sockets.
    pub(crate) fn payer(&self) -> PayerId {
        self.primary.payer()
    }

    /// Whether the space is a personal space of [`SpaceAccount::payer`].
    pub(crate) fn is_personal(&self) -> bool {
        let state = self.state.lock();
        let mut payers = state.payers.iter();
        payers
            .any(|payer| payer.usage.payer() == self.payer() && self.is_personal_to(&state, payer))
    }

    fn is_personal_to(&self, state: &State, payer: &Payer) -> bool {
        self.scope(state, payer, Membership::Member) == Scope::Personal
    }

    /// Who is charged for the memory of the space's file transfers. Among several payers, the owner
    /// of a personal space comes first, and then a paying account.
    pub(crate) fn claimant(&self) -> Claimant {
        let state = self.state.lock();
        let claimants = state.payers.iter().map(|payer| Claimant {
            payer: payer.usage.payer(),
            is_personal: self.is_personal_to(&state, payer),
            is_free: payer.is_free,
        });
        let best = claimants.min_by_key(|claimant| {
            let is_primary = claimant.payer == self.payer();
            (!claimant.is_personal, claimant.is_free, !is_primary)
        });

        best.unwrap_or(Claimant {
            payer: self.payer(),
            is_personal: false,
            is_free: false,
        })
    }

    /// Waits until the space's claimant differs from `claimant`. Cancel-safe.
    pub(crate) async fn claimant_changed(&self, claimant: Claimant) {
        while self.claimant() == claimant {
            tokio::time::sleep(POLL_INTERVAL).await;
            // The store's middleware logs errors, and the next iteration tries again.
            let _ = self.current_payers(PAYERS_TTL).await;
        }
    }

    /// Whether the host offers subscriptions, so that a limit may apply to the space now or after
    /// its payers change.
    pub(crate) fn may_be_limited(&self) -> bool {
        self.accounts.policy.is_some()
    }

    /// Records who can use the space, which decides the [`Scope`] of its traffic.
    pub(crate) fn set_audience(&self, is_private: bool, is_shared: bool) {
        let mut state = self.state.lock();
        state.is_private = is_private;
        state.is_shared = is_shared;
    }

    /// Returns the scope in which `payer` is charged for the traffic of a peer with this
    /// `membership`.
    fn scope(&self, state: &State, payer: &Payer, membership: Membership) -> Scope {
        let is_member = membership.is_member();
        let Some(carry) = payer.carry else {
            return if is_member || state.is_private {
                Scope::Shared
            } else {
                Scope::Public
            };
        };
        let is_founder = || {
            self.founders
                .get()
                .is_some_and(|founders| founders.contains(&carry.account))
        };
        if !is_member && !state.is_private {
            Scope::Public
        } else if carry.space != self.space && !is_founder() {
            Scope::Joined
        } else if is_member && state.is_private && !state.is_shared {
            Scope::Personal
        } else {
            Scope::Shared
        }
    }

    /// Requests `bytes` of memory in which to open the space.
    pub(crate) fn request_memory(&self, bytes: usize) -> MemoryShare {
        self.accounts.memory.share(self.space, self.payer(), bytes)
    }

    /// Records the space's number of sockets, and the total bytes of the messages that the space is
    /// ingesting.
    pub(crate) fn set_load(&self, sockets: usize, ingesting: usize) {
        self.ingesting.store(ingesting as u64, Ordering::Relaxed);
        let before = std::mem::replace(&mut self.state.lock().sockets, sockets);
        self.primary.change_sockets(before, sockets);
    }

    /// Charges CPU time to the space's payer, without checking whether to throttle anyone.
    pub(crate) fn record_cpu(&self, micros: u64) {
        self.primary.charge_cpu(micros);
    }

    /// Charges the CPU time of a peer's work. If `account` must be throttled, returns the time at
    /// which it may continue.
    pub(crate) fn charge_cpu(
        &self,
        account: CpuAccount,
        micros: u64,
        now: Millis,
    ) -> Option<Millis> {
        self.record_cpu(micros);
        let consumer = match account {
            CpuAccount::Payer => Consumer::Payer {
                payer: self.payer(),
                is_personal: self.is_personal(),
            },
            CpuAccount::Address(address) => Consumer::Address(address),
        };
        let payers = self.accounts.usage.lock().len();
        self.accounts
            .cpu
            .lock()
            .charge(consumer, micros, payers, now)
    }

    /// Starts a poll: returns a future that waits briefly, reads the space's payers again, and
    /// resolves to whether a refused storage request now fits. Returns `None` if a poll is already
    /// running or none is needed. A poll is needed if the space has reached a storage or traffic
    /// limit, or if it is sending data and its list of payers is outdated.
    pub(crate) fn poll_for_storage(self: &Arc<Self>) -> Option<impl Future<Output = bool> + use<>> {
        let mut state = self.state.lock();
        let is_waiting = state.is_slowed || (state.refused_request.is_some() && state.sockets > 0);
        let is_stale = state.egress >= MIN_EGRESS && state.read_at.elapsed() >= PAYERS_TTL;
        if state.is_polling || !(is_waiting || is_stale) {
            return None;
        }
        state.is_polling = true;
        state.is_slowed = false;
        let this = Arc::clone(self);
        Some(async move {
            tokio::time::sleep(POLL_INTERVAL).await;
            // The store's middleware logs errors, and the next poll tries again.
            let _ = this.current_payers(Duration::ZERO).await;
            let fits = this.retry_refusal().await;
            this.state.lock().is_polling = false;
            fits
        })
    }

    async fn current_payers(&self, max_age: Duration) -> Result<Arc<[Payer]>, StoreError> {
        if self.state.lock().read_at.elapsed() >= max_age {
            let payers = self.accounts.payers(self.space).await?;
            let mut state = self.state.lock();
            state.payers = payers.into();
            state.read_at = Instant::now();
            state.egress = 0;
        }
        Ok(Arc::clone(&self.state.lock().payers))
    }
}

impl Drop for SpaceAccount {
    fn drop(&mut self) {
        self.set_load(0, 0);
    }
}
