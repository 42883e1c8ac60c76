//! Reading passes (08 §10.2): a space named in an account's carry space is hosted from then on.
//!
//! A commit notes the passes it wrote; with an access change it notes all that the carry space has,
//! since any may be withdrawn by it, or count again. A note stays until it was followed.
//!
//! A carry space applies its own notes when it opens and after each commit, before any peer learns of
//! the commit ([`PassReader::apply_pending`]). The background task applies the rest: those left by a
//! crash or added by an attach.

use std::collections::HashMap;
use std::sync::Arc;

use engine::rows::OpenedSpace;
use hosting::reasons::End;
use hosting::subscription::{Carry, Subscription};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use store::{AskedSpace, ChangedPass, Control, Lease, NewSpace, StoreError, Topic};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use super::Carrying;
use super::detaching::detach_closed;
use super::reader::{OpenedCarrySpace, Readers, Says, readers};
use super::room::Carried;
use crate::shared::Shared;

/// Passes looked up at once, and bytes of their versions.
const AT_ONCE: usize = 256;
const BYTES_AT_ONCE: usize = 4 << 20;

/// Lock stripes, and the carry spaces cached in each (a few hundred bytes per entry).
const STRIPES: usize = 256;
const READERS_PER_STRIPE: usize = 8;

/// Readers by carry space, with the invites they were made from: making one verifies signatures.
type ReaderCache = HashMap<ContentId, (Vec<Carry>, Readers)>;

/// Striped locks that serialize pass processing per carry space. Each guards its reader cache.
pub(super) struct CarryLocks(Vec<Mutex<ReaderCache>>);

impl CarryLocks {
    pub(super) fn new() -> CarryLocks {
        CarryLocks((0..STRIPES).map(|_| Mutex::default()).collect())
    }

    fn of(&self, carry_space: &ContentId) -> &Mutex<ReaderCache> {
        let [.., last] = *carry_space.digest();
        &self.0[usize::from(last) % STRIPES]
    }
}

/// Reads changed passes and applies them to the store.
#[derive(Clone)]
pub(crate) struct PassReader {
    shared: Arc<Shared>,
    carrying: Arc<Carrying>,
    control: Control,
}

/// A carry space whose passes are being read.
struct Reading<'a> {
    lease: &'a Lease,
    carry_space: ContentId,
    /// Those that have it attached.
    of: Vec<Subscription>,
    carried: Carried,
}

/// Whether all that was noted was followed. What wasn't stays noted.
type IsDone = bool;

impl PassReader {
    pub(crate) fn new(shared: &Arc<Shared>, carrying: &Arc<Carrying>) -> PassReader {
        PassReader {
            shared: Arc::clone(shared),
            carrying: Arc::clone(carrying),
            control: Control::new(Arc::clone(&shared.store)),
        }
    }

    /// Applies all changed passes of a carry space, stopping early at any whose version is missing.
    ///
    /// # Errors
    /// The store's. The remaining passes stay pending.
    pub(super) async fn apply_pending(
        &self,
        lease: &Lease,
        carry_space: ContentId,
    ) -> Result<(), StoreError> {
        while self.apply_page(lease, carry_space).await? {}
        Ok(())
    }

    /// Applies the oldest changed passes of a carry space. False if there were none, or some could not
    /// be applied.
    pub(crate) async fn apply_page(
        &self,
        lease: &Lease,
        carry_space: ContentId,
    ) -> Result<bool, StoreError> {
        // Read under the lock, or a stale page could overwrite a newer pass.
        let mut cache = self.carrying.locks.of(&carry_space).lock().await;
        let store = &self.carrying.hosting.store;
        let changed = store.changed_passes_of(&carry_space, AT_ONCE);
        let changed = self.carrying.read(changed).await?;
        if changed.is_empty() {
            return Ok(false);
        }
        // After the notes: what they tell of is in it.
        let Some(opened) = self.shared.store.open(&carry_space).await? else {
            return Ok(false);
        };
        let of = store.subscriptions_of(&carry_space);
        let of = self.carrying.read(of).await?;
        let Some(readers) = self.readers(&mut cache, carry_space, &of).await else {
            return Ok(false);
        };
        let taken = self.carrying.read(store.room_taken(&carry_space)).await?;
        let mut reading = Reading {
            lease,
            carry_space,
            carried: Carried::new(taken, &of, self.carrying.policy()),
            of,
        };
        let read = self
            .follow_all(&mut reading, opened, readers, &changed)
            .await;
        // Even after an error, some passes may have been written.
        self.control.notify().await;
        read
    }

    async fn follow_all(
        &self,
        reading: &mut Reading<'_>,
        opened: OpenedSpace,
        readers: Readers,
        changed: &[ChangedPass],
    ) -> Result<IsDone, StoreError> {
        let carry_space = reading.carry_space;
        let open = move || OpenedCarrySpace::open(carry_space, &opened, readers);
        let Ok(Some(mut opened)) = spawn_blocking(open).await else {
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
            let Ok((read, back)) = spawn_blocking(read).await else {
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
        let (result, space) = match says {
            Says::Pass(read) => ("counts", Some(NewSpace::from(read.space()))),
            // The record key still identifies the space.
            Says::Unreadable => {
                let store = &self.carrying.hosting.store;
                let known = store.space_by_pass_key(&reading.carry_space, &pass.key);
                ("unreadable", self.carrying.read(known).await?)
            }
            Says::Closed(_) | Says::Nothing => {
                reading.carried.remove(&pass.key);
                ("none", None)
            }
        };
        let space = space.filter(|it| it.space != reading.carry_space);
        let asked = space.and_then(|space| {
            let waits = reading.carried.add(&pass.key, space.space)?;
            Some(AskedSpace { space, waits })
        });
        self.write(reading, pass, asked.as_ref()).await?;
        let passes = &self.shared.metrics.passes;
        passes.with_label_values(&[result]).inc();
        Ok(())
    }

    async fn write(
        &self,
        reading: &Reading<'_>,
        read: &ChangedPass,
        asked: Option<&AskedSpace>,
    ) -> Result<(), StoreError> {
        let store = &self.carrying.hosting.store;
        let delete_at = self.carrying.retention.deadline(End::PassGone.keeps_for());
        let written = store.write_pass(reading.lease, read, asked, delete_at);
        self.carrying.write(written).await
    }

    /// The account is done with this host.
    async fn close(
        &self,
        reading: &mut Reading<'_>,
        closing: &ChangedPass,
        account: &Did,
    ) -> Result<(), StoreError> {
        let of = std::mem::take(&mut reading.of);
        detach_closed(&self.carrying, &reading.carry_space, account, of).await?;
        self.control.publish(Topic::Subscriptions).await;
        self.write(reading, closing, None).await
    }

    /// What opens a carry space's records. `None` where that could not be made.
    async fn readers(
        &self,
        cache: &mut ReaderCache,
        carry_space: ContentId,
        of: &[Subscription],
    ) -> Option<Readers> {
        let attached: Vec<Carry> = of.iter().filter_map(|it| it.carry.clone()).collect();
        if let Some((as_before, readers)) = cache.get(&carry_space)
            && *as_before == attached
        {
            return Some(Arc::clone(readers));
        }
        let make = move || (readers(&attached), attached);
        let (readers, attached) = spawn_blocking(make).await.ok()?;
        if cache.len() >= READERS_PER_STRIPE {
            cache.clear();
        }
        let kept = (attached, Arc::clone(&readers));
        cache.insert(carry_space, kept);
        Some(readers)
    }
}
