//! Counts everything that spaces use on this worker against their payers.
//!
//! - `space` resolves an open space to its payers, and finds a payer that is within its limits.
//! - `meter` charges what is sent to one peer.
//! - `usage` counts traffic against a payer's cluster-wide allowances.
//! - `rate` slows the traffic that exceeds the allowances.
//! - `memory`, `file_memory` and `cpu` share this process's memory and CPU time. Idle capacity may
//!   be borrowed, and under pressure the payer that uses the most is throttled or evicted.

mod cpu;
mod file_memory;
mod memory;
mod meter;
mod rate;
mod space;
mod usage;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use billing::allowances::Allowances;
use billing::shared_policy::SharedPolicy;
use billing::subscription::Subscription;
use jobs::{Job, Runner};
use minca_hosting::allowances::{Scope, Traffic};
use minca_hosting::subscription::{Plan, SubscriptionId};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use parking_lot::Mutex;
use store::{Bounded, Holder, PayerLoad, Purpose, SpacePayer, Store, StoreError};

use crate::config::WorkerConfig;
use crate::database::GroupedReader;
use crate::metrics::WorkerMetrics;
use crate::parked::{ParkedShare, ParkedSockets};
use crate::scheduling::{FairSemaphore, PayerId, PayerIndex, Submitter};
use cpu::CpuMeter;
pub(crate) use file_memory::{Claimant, FileMemory, Reservation};
use memory::SpaceMemory;
pub(crate) use memory::{MemoryShare, MemoryUsage, Pressure};
pub(crate) use meter::PeerMeter;
pub(crate) use rate::Urgency;
pub(crate) use space::SpaceAccount;
use usage::PayerUsage;
pub(crate) use usage::UsageThreshold;

/// How often usage is written to the database. Other workers learn of the usage from there.
const RECORD_INTERVAL: Duration = Duration::from_secs(5);

/// The size of each of the two groups of payers that a worker reports: the payers that use the most
/// memory, and, among the remaining payers, those with the most sockets.
const REPORTED_PAYERS: usize = 20;

/// The most spaces whose payers one statement reads. The store returns at most 64 KiB of
/// subscriptions for each space.
const MAX_PAYER_GROUP: usize = 128;

/// The usage of all payers that have an open space on this worker.
pub(crate) struct Accounts {
    store: Arc<Store>,
    /// `None` if the host does not offer subscriptions.
    policy: Option<SharedPolicy>,
    small_payer_lists: GroupedReader<ContentId, Bounded<Vec<SpacePayer>>>,
    /// Limits the concurrent reads of the lists of payers that are too large for
    /// `small_payer_lists`.
    large_payer_lists: FairSemaphore,
    usage: Mutex<HashMap<SubscriptionId, Arc<PayerUsage>>>,
    index: PayerIndex,
    memory: Arc<SpaceMemory>,
    cpu: Mutex<CpuMeter>,
    flush_after: Duration,
    segment_bytes: u64,
    reported: Mutex<Vec<PayerLoad>>,
    /// The payers of the shares that had the most parked sockets at the last report. `None` if the
    /// share's payer no longer hosts the space.
    parked_payers: Mutex<HashMap<u64, Option<SubscriptionId>>>,
}

/// Whether the peer that causes some work is a member of the space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Membership {
    /// The peer is not a member, or has not yet proved that it is.
    NonMember,
    Member,
}

impl Membership {
    fn is_member(self) -> bool {
        self == Membership::Member
    }
}

/// One of a space's payers.
#[derive(Clone)]
struct Payer {
    usage: Arc<PayerUsage>,
    /// The payer's subscription and its allowances. `None` if the payer has no limits.
    plan: Option<(Arc<Subscription>, Allowances)>,
    /// Whether the payer is on the free plan of a host with prices.
    is_free: bool,
    /// `None` for a self-funded space, and for one that the operator added.
    carry: Option<CarryIds>,
}

/// A payer's account and its attached carry space.
#[derive(Clone, Copy)]
struct CarryIds {
    account: Did,
    space: ContentId,
}

impl Payer {
    fn ceiling(&self) -> Option<u64> {
        self.plan.as_ref()?.1.ceiling
    }

    fn has_allowance(&self, traffic: Traffic, scope: Scope) -> bool {
        self.plan.as_ref().is_none_or(|(_, allowances)| {
            let usage = self.usage.current();
            usage.used(traffic, scope) < allowances.limit(traffic, scope, &usage)
        })
    }

    /// Adds the time that `bytes` would take at the payer's minimum rate to the payer's backlog.
    /// The payer's later traffic beyond its allowances waits while that backlog is too long. Does
    /// nothing if the payer has no limits.
    fn charge_rate(&self, bytes: u64) {
        if let Some((_, allowances)) = &self.plan {
            let rate = allowances.minimum_rate(&self.usage.current());
            self.usage.charge_backlog((bytes * 1_000).div_ceil(rate));
        }
    }
}

impl Accounts {
    /// Creates the worker's resource accounting. Each space adds its payer to `index` for as long
    /// as the space is open.
    pub(crate) fn new(
        store: Arc<Store>,
        policy: Option<SharedPolicy>,
        index: PayerIndex,
        config: &WorkerConfig,
        metrics: &WorkerMetrics,
    ) -> Accounts {
        Accounts {
            small_payer_lists: GroupedReader::start(
                &store,
                Store::small_payer_lists,
                MAX_PAYER_GROUP,
            ),
            large_payer_lists: FairSemaphore::new(config.max_concurrent_bulk_reads, index.clone()),
            store,
            policy,
            usage: Mutex::default(),
            index,
            memory: Arc::new(SpaceMemory::new(config.space_memory, metrics)),
            cpu: Mutex::new(CpuMeter::new(config.verify_threads)),
            flush_after: config.flush_after,
            segment_bytes: config.segment_bytes.max(1) as u64,
            reported: Mutex::default(),
            parked_payers: Mutex::default(),
        }
    }

    /// Returns the shared index that maps each open space to its payer.
    pub(crate) fn index(&self) -> PayerIndex {
        self.index.clone()
    }

    /// Reads the payers of a space, in the order in which they asked to host it. A space that no
    /// subscription hosts is its own payer, without limits.
    async fn payers(&self, space: ContentId) -> Result<Vec<Payer>, StoreError> {
        let mut payers = Vec::new();
        if let Some(policy) = &self.policy {
            let mut listed = self.read_payers(space).await?;
            listed.retain(|payer| payer.found.subscription.is_served());
            // A pool has only its payer's allowances. That payer may just have left.
            let payers_of_pools: Vec<_> = listed
                .iter()
                .map(|payer| &payer.found.subscription)
                .filter(|subscription| subscription.payer() == subscription.id)
                .map(|subscription| subscription.id)
                .collect();
            listed.retain(|payer| {
                let subscription = &payer.found.subscription;
                subscription.payer() == subscription.id
                    || !payers_of_pools.contains(&subscription.payer())
            });
            for SpacePayer {
                found,
                usage: recorded,
            } in listed
            {
                let subscription = found.subscription;
                let now = clock::unix_seconds();
                let policy = policy.get();
                let mut allowances = Allowances::of(&subscription, found.bytes, &policy, now);
                // A deferred subscription may seem to exceed its quota only because its last payment
                // is in a backup that cannot be read yet.
                let purpose = Purpose::UseSubscription(subscription.id);
                if let Some(allowances) = &mut allowances
                    && subscription
                        .quota(&policy, now)
                        .is_some_and(|quota| found.bytes > quota)
                    && self.store.permit(purpose).await?.is_err()
                {
                    allowances.ceiling = None;
                }
                let is_free = subscription.plan(&policy, now) == Some(Plan::Free);
                let usage = self.usage_of(subscription.id);
                if allowances.is_some() && !usage.is_loaded() {
                    usage.load(match recorded {
                        Some(recorded) => recorded,
                        None => self.store.recent_usage(&subscription.id).await?,
                    });
                }
                usage.record_paid_basis(allowances.map_or(0, |allowances| allowances.paid_basis));
                let carry = subscription.carry.as_ref().map(|carry| CarryIds {
                    account: carry.account,
                    space: carry.space,
                });
                let plan = allowances.map(|allowances| (Arc::new(subscription), allowances));
                payers.push(Payer {
                    usage,
                    plan,
                    is_free,
                    carry,
                });
            }
        }
        if payers.is_empty() {
            let usage = self.usage_of(SubscriptionId::Space(space));
            payers.push(Payer {
                usage,
                plan: None,
                is_free: false,
                carry: None,
            });
        }
        Ok(payers)
    }

    /// Reads the subscriptions that host a space, together with those of other spaces if they are
    /// few.
    async fn read_payers(&self, space: ContentId) -> Result<Vec<SpacePayer>, StoreError> {
        if let Bounded::Within(payers) = self.small_payer_lists.read(space, 1).await? {
            return Ok(payers);
        }
        let _permit = self
            .large_payer_lists
            .acquire(Submitter::host(space), 1)
            .await;
        let found = self.store.payers(&space).await?;
        let without_usage = |found| SpacePayer { found, usage: None };
        Ok(found.into_iter().map(without_usage).collect())
    }

    fn usage_of(&self, id: SubscriptionId) -> Arc<PayerUsage> {
        let mut payers = self.usage.lock();
        let usage = payers.entry(id);
        Arc::clone(usage.or_insert_with(|| Arc::new(PayerUsage::new(id))))
    }

    /// Starts the periodic job that writes usage to the database and reports the payers that put
    /// the most load on this worker.
    pub(crate) fn spawn(
        self: &Arc<Self>,
        runner: &Runner,
        worker: Holder,
        parked: Arc<ParkedSockets>,
    ) {
        runner.spawn_periodic(
            Job::new("payer_usage"),
            RECORD_INTERVAL,
            (Arc::clone(self), parked),
            move |(accounts, parked)| async move {
                accounts.record_usage(UsageThreshold::Significant).await?;
                Ok(accounts.report_loads(worker, &parked).await?)
            },
        );
    }

    /// Writes to the database the usage that this worker has counted but not yet written, and
    /// forgets the payers without an open space. A payer's usage is left for a later call if it is
    /// below `threshold` and the payer still has an open space.
    pub(crate) async fn record_usage(&self, threshold: UsageThreshold) -> Result<(), StoreError> {
        let mut due = Vec::new();
        self.usage.lock().retain(|_, usage| {
            let is_unused = Arc::strong_count(usage) == 1;
            let pending = usage.pending(if is_unused {
                UsageThreshold::Any
            } else {
                threshold
            });
            due.extend(pending.map(|pending| (Arc::clone(usage), pending)));
            !is_unused || pending.is_some()
        });
        due.sort_unstable_by_key(|(usage, _)| usage.id());
        // Write the usage of at most 100 payers per transaction. A storage reservation locks its
        // payer's usage row too, and so would have to wait for a long transaction.
        for page in due.chunks(100) {
            let added: Vec<_> = page
                .iter()
                .map(|(usage, pending)| (usage.id(), *pending))
                .collect();
            let totals = self.store.add_usage(&added).await?;
            for ((usage, recorded), total) in page.iter().zip(totals) {
                usage.mark_recorded(recorded, total);
            }
        }
        Ok(())
    }

    /// Returns the payers of the shares with the most parked sockets. A parked socket carries only
    /// a hash of its payer, so a payer that is new to the list is looked up among those of the
    /// socket's space.
    async fn find_parked_payers(
        &self,
        parked: &HashMap<u64, ParkedShare>,
    ) -> Result<Vec<SubscriptionId>, StoreError> {
        let mut largest: Vec<(u64, ParkedShare)> = parked
            .iter()
            .map(|(share, counted)| (*share, *counted))
            .collect();
        if largest.len() > REPORTED_PAYERS {
            largest.select_nth_unstable_by_key(REPORTED_PAYERS, |(share, counted)| {
                (Reverse(counted.sockets), *share)
            });
            largest.truncate(REPORTED_PAYERS);
        }
        let known = self.parked_payers.lock().clone();
        let mut payers = HashMap::new();
        for (share, counted) in largest {
            let payer = match known.get(&share) {
                Some(payer) => *payer,
                None => self.find_payer(counted.space, share).await?,
            };
            payers.insert(share, payer);
        }
        let found = payers.values().flatten().copied().collect();
        *self.parked_payers.lock() = payers;
        Ok(found)
    }

    /// Returns the payer of `space` to which `share` belongs.
    async fn find_payer(
        &self,
        space: ContentId,
        share: u64,
    ) -> Result<Option<SubscriptionId>, StoreError> {
        let mut candidates = vec![SubscriptionId::Space(space)];
        if self.policy.is_some() {
            let listed = self.read_payers(space).await?;
            candidates.extend(listed.iter().map(|payer| payer.found.subscription.id));
        }
        let has_share = |id: &SubscriptionId| PayerId::of(id).shares().contains(&share);
        Ok(candidates.into_iter().find(has_share))
    }

    async fn report_loads(&self, worker: Holder, parked: &ParkedSockets) -> Result<(), StoreError> {
        let parked = parked.count_by_share();
        let parked_payers = self.find_parked_payers(&parked).await?;
        let memory: HashMap<PayerId, usize> = self.memory.by_payer();
        let load = |id: SubscriptionId, payer: PayerId, attached: usize| {
            let shares = payer.shares().into_iter();
            let counted = shares.filter_map(|share| parked.get(&share));
            let parked_sockets: u64 = counted.map(|counted| counted.sockets).sum();
            PayerLoad {
                payer: id,
                memory: memory.get(&payer).map_or(0, |bytes| *bytes as u64),
                sockets: attached as u64 + parked_sockets,
            }
        };
        let mut loads: Vec<PayerLoad> = self
            .usage
            .lock()
            .values()
            .map(|usage| load(usage.id(), usage.payer(), usage.sockets()))
            .collect();
        for id in parked_payers {
            if loads.iter().all(|listed| listed.payer != id) {
                loads.push(load(id, PayerId::of(&id), 0));
            }
        }
        loads.retain(|load| load.memory > 0 || load.sockets > 0);
        loads.sort_unstable_by_key(|load| (load.memory, load.payer));
        let mut heaviest = loads.split_off(loads.len().saturating_sub(REPORTED_PAYERS));
        loads.sort_unstable_by_key(|load| (load.sockets, load.payer));
        heaviest.extend(loads.iter().rev().take(REPORTED_PAYERS));
        if *self.reported.lock() != heaviest {
            self.store.report_payer_loads(worker, &heaviest).await?;
            *self.reported.lock() = heaviest;
        }
        Ok(())
    }
}
