//! Reading passes (08 §10.2): a space named in an account's carry space is hosted from then on.
//!
//! A commit notes the passes it wrote; with an access change it notes all that the carry space has,
//! since any may be withdrawn by it, or count again. A note stays until it was followed.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use engine::rows::OpenedSpace;
use hosting::reasons::End;
use hosting::subscription::{Carry, Subscription};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use store::{AskedSpace, ChangedPass, Lease, NewSpace, Shard, StoreError};
use tokio::sync::mpsc;

use super::Carrying;
use super::detaching::detach_closed;
use super::letting_go::let_go_changed;
use super::reader::{OpenedCarrySpace, Readers, Says, readers};
use super::room::Carried;
use crate::flush::seconds_since_1970;
use crate::router::Order;
use crate::shared::Shared;

/// Passes looked up at once, and bytes of their versions.
const AT_ONCE: usize = 256;
const BYTES_AT_ONCE: usize = 4 << 20;

/// Carry spaces whose readers are kept, each of some hundred bytes.
const READERS_KEPT: usize = 1_024;

/// Reads passes, those of one carry space after those of another.
pub(super) struct PassReader {
    shared: Arc<Shared>,
    carrying: Arc<Carrying>,
    orders: mpsc::Sender<Order>,
    /// By carry space, with how it was attached: several signatures are checked for each.
    readers: HashMap<ContentId, (Vec<Carry>, Readers)>,
    /// Of shards that aren't read to the end.
    left: HashMap<Shard, Left>,
}

/// What could not be followed of a shard's notes, and is passed over until the rest is read.
#[derive(Default)]
struct Left {
    versions: HashSet<ContentId>,
    failed: Option<StoreError>,
}

/// A carry space whose passes are being read.
struct Reading<'a> {
    lease: &'a Lease,
    carry_space: ContentId,
    /// Those that have it attached.
    of: Vec<Subscription>,
    carried: Carried,
    /// Spaces that may be held otherwise since.
    touched: BTreeSet<ContentId>,
}

/// Whether all that was noted was followed. What wasn't stays noted.
type IsDone = bool;

impl PassReader {
    pub(super) fn new(
        shared: Arc<Shared>,
        carrying: Arc<Carrying>,
        orders: mpsc::Sender<Order>,
    ) -> PassReader {
        PassReader {
            shared,
            carrying,
            orders,
            readers: HashMap::new(),
            left: HashMap::new(),
        }
    }

    /// Has what could not be followed of a shard tried again.
    pub(super) fn begin_anew(&mut self, shard: Shard) {
        self.left.remove(&shard);
    }

    /// Reads some of what is noted of a shard's carry spaces, the longest ago first. True once that was
    /// all: in between others have their turn, however much somebody writes.
    ///
    /// # Errors
    /// The store's. What one carry space fails at holds up no other.
    pub(super) async fn read_some(&mut self, shard: Shard) -> Result<IsDone, StoreError> {
        let Some(lease) = self.shared.held.borrow().lease_of(shard) else {
            // Whoever comes to hold it reads them.
            self.left.remove(&shard);
            return Ok(true);
        };
        let mut left = self.left.remove(&shard).unwrap_or_default();
        let store = &self.carrying.hosting.store;
        let page = store.changed_passes(shard, AT_ONCE + left.versions.len());
        let mut page = self.carrying.read(page).await?;
        page.retain(|changed| !left.versions.contains(&changed.version));
        if page.is_empty() {
            return left.failed.map_or(Ok(true), Err);
        }
        let mut by_space: BTreeMap<ContentId, Vec<ChangedPass>> = BTreeMap::new();
        for changed in page {
            let of_space = by_space.entry(changed.carry_space).or_default();
            of_space.push(changed);
        }
        for (carry_space, changed) in by_space {
            let read = self.read_carry_space(&lease, carry_space, &changed).await;
            if !matches!(read, Ok(true)) {
                left.versions.extend(changed.iter().map(|it| it.version));
            }
            left.failed = read.err().or(left.failed);
        }
        self.left.insert(shard, left);
        Ok(false)
    }

    /// Reads what is noted of one carry space.
    async fn read_carry_space(
        &mut self,
        lease: &Lease,
        carry_space: ContentId,
        changed: &[ChangedPass],
    ) -> Result<IsDone, StoreError> {
        // After the notes: what they tell of is in it.
        let Some(opened) = self.shared.store.open(&carry_space).await? else {
            return Ok(false);
        };
        let store = &self.carrying.hosting.store;
        let of = store.subscriptions_of(&carry_space);
        let of = self.carrying.read(of).await?;
        let taken = self.carrying.read(store.room_taken(&carry_space)).await?;
        let mut reading = Reading {
            lease,
            carry_space,
            carried: Carried::new(taken, &of, self.carrying.policy()),
            of,
            touched: BTreeSet::new(),
        };
        let read = self.follow_all(&mut reading, opened, changed).await;
        // However far that came.
        let touched: Vec<ContentId> = reading.touched.into_iter().collect();
        let shards = touched.iter().map(|it| self.shared.store.shard_of(it));
        self.shared.due.rows_changed(shards);
        let gone = let_go_changed(&self.shared, &self.carrying, &self.orders, &touched).await;
        if gone.is_err() {
            self.carrying.rows_changed();
        }
        read
    }

    async fn follow_all(
        &mut self,
        reading: &mut Reading<'_>,
        opened: OpenedSpace,
        changed: &[ChangedPass],
    ) -> Result<IsDone, StoreError> {
        let carry_space = reading.carry_space;
        let Some(readers) = self.readers(carry_space, &reading.of).await else {
            return Ok(false);
        };
        let open = move || OpenedCarrySpace::open(carry_space, &opened, readers);
        let Some(Some(mut opened)) = self.shared.yielding.compute(open).await else {
            tracing::error!("a carry space can't be read, and so what it asks for isn't held");
            return Ok(false);
        };
        let mut is_done = true;
        let mut left = changed;
        while !left.is_empty() {
            let ids: Vec<ContentId> = left.iter().map(|it| it.version).collect();
            let versions = self
                .shared
                .store
                .versions(&carry_space, &ids, BYTES_AT_ONCE);
            let versions = versions.await?;
            let read = move || {
                let read = versions.iter().map(|it| (it.id, opened.read(it)));
                let read: Vec<(ContentId, Says)> = read.collect();
                (read, opened)
            };
            let Some((read, back)) = self.shared.yielding.compute(read).await else {
                return Ok(false);
            };
            opened = back;
            let mut read = read.into_iter().peekable();
            // Some may be gone, and the last may not have had room.
            while let Some((pass, rest)) = left.split_first()
                && read.peek().is_some()
            {
                left = rest;
                match read.next_if(|(version, _)| *version == pass.version) {
                    Some((_, Says::Closed(account))) => {
                        self.close(reading, pass, &account).await?;
                        return Ok(true);
                    }
                    Some((_, says)) => self.follow(reading, pass, says).await?,
                    None => is_done = false,
                }
            }
            if ids.len() == left.len() {
                return Ok(false);
            }
        }
        Ok(is_done)
    }

    /// Notes what a pass asks for.
    async fn follow(
        &self,
        reading: &mut Reading<'_>,
        pass: &ChangedPass,
        says: Says,
    ) -> Result<(), StoreError> {
        let named = reading.carried.at(&pass.key);
        let is_unsupported = matches!(says, Says::Unsupported);
        let asked = match says {
            Says::Pass(read) => {
                let space = read.space();
                let waits = reading.carried.add(&pass.key, space.id());
                waits.map(|waits| AskedSpace {
                    space: NewSpace {
                        space: space.id(),
                        constitution: space.canonical(),
                        read_key: read.read_key(),
                    },
                    has_first_key: read.read_key().as_ref() == space.read_key(),
                    waits,
                })
            }
            Says::Closed(_) | Says::Unsupported | Says::Nothing => {
                reading.carried.remove(&pass.key);
                None
            }
        };
        self.write(reading, pass, asked.as_ref()).await?;
        let result = match (&asked, is_unsupported) {
            (Some(_), _) => "counts",
            (None, true) => "unsupported",
            (None, false) => "none",
        };
        let passes = &self.shared.metrics.passes;
        passes.with_label_values(&[result]).inc();
        let asked = asked.map(|asked| asked.space.space);
        reading.touched.extend(named.into_iter().chain(asked));
        Ok(())
    }

    async fn write(
        &self,
        reading: &Reading<'_>,
        read: &ChangedPass,
        asked: Option<&AskedSpace>,
    ) -> Result<(), StoreError> {
        let store = &self.carrying.hosting.store;
        let written = store.write_pass(reading.lease, read, asked, delete_at());
        self.carrying.write(written).await
    }

    /// The account is done with this host.
    async fn close(
        &self,
        reading: &mut Reading<'_>,
        closing: &ChangedPass,
        account: &Did,
    ) -> Result<(), StoreError> {
        let spaces = reading.carried.spaces();
        reading.touched.extend(spaces.chain([reading.carry_space]));
        let of = std::mem::take(&mut reading.of);
        detach_closed(&self.carrying, &reading.carry_space, account, of).await?;
        // Where another account has it attached as well, the rest is read for that one next.
        self.write(reading, closing, None).await
    }

    /// What opens a carry space's records. `None` where that could not be made.
    async fn readers(&mut self, carry_space: ContentId, of: &[Subscription]) -> Option<Readers> {
        let attached: Vec<Carry> = of.iter().filter_map(|it| it.carry.clone()).collect();
        if let Some((as_before, readers)) = self.readers.get(&carry_space)
            && *as_before == attached
        {
            return Some(Arc::clone(readers));
        }
        let rules = self.carrying.policy().carry_spaces;
        let make = move || (readers(&attached, rules), attached);
        let (readers, attached) = self.shared.yielding.compute(make).await?;
        if self.readers.len() >= READERS_KEPT {
            self.readers.clear();
        }
        let kept = (attached, Arc::clone(&readers));
        self.readers.insert(carry_space, kept);
        Some(readers)
    }
}

/// When a space may be deleted whose pass is gone now.
fn delete_at() -> u64 {
    seconds_since_1970().saturating_add(End::PassGone.keeps_for())
}
