//! Decides which versions and files fit under the ceiling of one of a space's payers, and reserves
//! storage for them before they are stored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use billing::allowances::CEILING_FACTOR;
use billing::subscription::MAX_CARRY_SPACE_BYTES;
use engine::{Principal, StorageGrant, ValidatedVersion};
use minca_hosting::allowances::Scope;
use minca_record::did::Did;
use minca_record::files::{FileRef, file_refs};
use store::{AvailableStorage, StorageRequest, StoreError, remaining_quota};
use tokio::time::{Duration, sleep, timeout};

use super::traffic::SlowdownCause;
use super::{PAYERS_TTL, Payer, SpaceAccount};
use crate::accounts::{Membership, Urgency};
use crate::scheduling::PayerId;

/// The delay before a reservation is repeated during a database outage.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum age of the cached list of payers when a write is about to be refused. An older list
/// is read again first, in case a payer has just paid.
const PAYERS_TTL_BEFORE_REFUSAL: Duration = Duration::from_secs(1);

/// The longest that a non-member's versions wait for the minimum rate before they are refused. The
/// wait is limited because members' versions for the same space can be queued behind the waiting
/// versions.
const NON_MEMBER_TIMEOUT: Duration = Duration::from_secs(5);

/// When versions are stored at the minimum rate, each of their bytes counts as this many bytes of
/// egress. The weight reflects the host's costs: sending that many bytes costs as much as storing
/// one byte of a version for two months. Files are not weighted.
const RECORD_BYTE_WEIGHT: u64 = 4;

/// A fraction of a payer's storage ceiling.
#[derive(Clone, Copy)]
struct Fraction {
    numerator: u64,
    denominator: u64,
}

impl Fraction {
    const fn new(numerator: u64, denominator: u64) -> Fraction {
        Fraction {
            numerator,
            denominator,
        }
    }

    fn of(self, amount: u64) -> u64 {
        (amount / self.denominator).saturating_mul(self.numerator)
    }
}

/// The fraction of a payer's ceiling up to which self-funded spaces and personal spaces may grow. A
/// personal space is a private space that never had a member other than the payer.
const PERSONAL_SPACE_STORAGE: Fraction = Fraction::new(30, 32);
/// The fraction of a payer's ceiling up to which the shared and public spaces that the payer
/// founded may grow. The fraction is lower than that for the payer's personal spaces, so that other
/// members cannot use up the storage that the personal spaces need.
const SHARED_SPACE_STORAGE: Fraction = Fraction::new(26, 32);
/// The fraction of a payer's ceiling up to which spaces that other accounts founded may grow. It is
/// the lowest, so that nobody can block the payer's own spaces by inviting the payer to a space and
/// filling it.
const JOINED_SPACE_STORAGE: Fraction = Fraction::new(16, 32);
/// An additional fraction of a payer's ceiling that only deletes and access changes may use.
const CHANGE_HEADROOM: Fraction = Fraction::new(1, 32);
/// The fraction of a payer's ceiling that a space may add before it needs another reservation.
const RESERVATION_SLACK: Fraction = Fraction::new(1, 4_096);

/// The kind of data for which storage is reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ReservationPurpose {
    /// Deletes and small access changes.
    Changes,
    /// Versions that name no new file.
    Records,
    /// Versions together with their new files.
    Files,
    /// Parts of files whose versions are stored.
    Parts,
}

/// A request to reserve storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReservationRequest {
    purpose: ReservationPurpose,
    bytes: u64,
    /// Whether the data comes from a member. A non-member may reserve only half of the available
    /// storage. A non-member's versions may be refused later, and until then their reservation must
    /// leave room for the members.
    membership: Membership,
}

/// The storage that one space has reserved.
#[derive(Default)]
pub(super) struct Reservations {
    /// The bytes of versions and files that the space may still add before it must make another
    /// storage reservation in the database.
    slack: u64,
    /// The bytes of the versions for which storage was reserved, and which possibly are not
    /// committed yet.
    granted: u64,
    /// The files for which storage was reserved together with their versions, and which do not
    /// count toward the space's size yet.
    granted_files: BTreeSet<FileRef>,
    /// The payer without a ceiling to which the space's storage was last assigned in the database.
    /// `None` if there was no such assignment, or if storage has since been reserved under a
    /// payer's ceiling.
    taken_over_by: Option<PayerId>,
}

/// The storage that one record's versions in a message need.
#[derive(Default)]
struct RecordSize {
    bytes: u64,
    /// The part of `bytes` that belongs to deletes and small access changes.
    change_bytes: u64,
    /// The files that do not count toward the space's size yet.
    files: BTreeSet<FileRef>,
}

/// A guard that counts a file part's bytes as reserved but not yet stored, until it is dropped.
pub(crate) struct UploadGuard(Arc<SpaceAccount>, u64);

impl Drop for UploadGuard {
    fn drop(&mut self) {
        self.0.uploading.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl SpaceAccount {
    /// Returns the highest ceiling among the space's payers, in bytes, or `None` if any payer has
    /// no ceiling. There is one exception to `None`: if the space is hosted only as a carry space
    /// and has used over half of [`MAX_CARRY_SPACE_BYTES`], that constant is returned.
    pub(crate) fn ceiling(&self) -> Option<u64> {
        let state = self.state.lock();
        let is_half_full = state.carry_bytes > Some(MAX_CARRY_SPACE_BYTES / 2);
        state
            .payers
            .iter()
            .try_fold(0, |max: u64, payer| Some(max.max(payer.ceiling()?)))
            .or(is_half_full.then_some(MAX_CARRY_SPACE_BYTES))
    }

    /// Reads the size of a space that is hosted only as a carry space. From this call on, the size
    /// limit for carry spaces applies to the space's records (08 §10.1). Returns the bytes that are
    /// still available for records.
    pub(crate) async fn measure_carry_space(&self) -> Result<u64, StoreError> {
        let bytes = self.accounts.store.bytes_used(&self.space).await?;
        self.set_carry_space_size(bytes);
        Ok(MAX_CARRY_SPACE_BYTES.saturating_sub(bytes))
    }

    /// Like [`SpaceAccount::measure_carry_space`], for a caller that has read the size itself.
    pub(crate) fn set_carry_space_size(&self, bytes: u64) {
        self.state.lock().carry_bytes = Some(bytes);
    }

    /// Reserves storage for as many of a message's versions as fit, and returns which versions fit.
    /// If `with_files` is set, the versions' files must fit too. If the payer's writes are limited
    /// to the minimum rate, the call also waits for that rate. During a database outage the
    /// reservation is retried, because an outage must not look like a full account.
    pub(crate) async fn admit(
        &self,
        versions: &[&ValidatedVersion],
        with_files: bool,
        sender: Principal,
    ) -> StorageGrant {
        let account = match sender {
            Principal::Account(account) => Some(account),
            Principal::Address(_) => None,
        };
        let membership = membership_of(account);

        let mut storage = self.storage.lock().await;
        let (grant, bytes) = loop {
            match self
                .reserve_versions(&mut storage, versions, with_files, account)
                .await
            {
                Ok(reserved) => break reserved,
                Err(StoreError::Unavailable(_) | StoreError::Aborted(_)) => {
                    sleep(RETRY_INTERVAL).await
                }
                Err(_) => break (StorageGrant::NOTHING, 0),
            }
        };
        drop(storage);

        if bytes == 0 {
            return grant;
        }

        let wait = async {
            let urgency = Urgency::of_size(bytes);
            let cause = SlowdownCause::Storage(membership);
            let weight = bytes * RECORD_BYTE_WEIGHT;
            self.wait_for_rate(cause, urgency, weight).await;
            self.wait_to_write(self.segments_for(bytes), membership, urgency)
                .await;
            self.add_unflushed(bytes);
        };
        if membership.is_member() {
            wait.await;
        } else if timeout(NON_MEMBER_TIMEOUT, wait).await.is_err() {
            let purpose = ReservationPurpose::Changes;
            self.record_refusal(
                ReservationRequest {
                    purpose,
                    bytes,
                    membership,
                },
                None,
            );
            return StorageGrant::NOTHING;
        }
        grant
    }

    /// Waits until the minimum rate allows fetching a file part of `bytes`, and charges the part's
    /// bucket writes.
    pub(crate) async fn wait_for_part(&self, bytes: u64) {
        self.wait_for_rate(
            SlowdownCause::Storage(Membership::Member),
            Urgency::Bulk,
            bytes,
        )
        .await;
        self.wait_to_write(1, Membership::Member, Urgency::Bulk)
            .await;
    }

    /// Reserves storage for a part of a file. `None` if it does not fit, or the database fails.
    pub(crate) async fn reserve_part(self: &Arc<Self>, bytes: u64) -> Option<UploadGuard> {
        let mut storage = self.storage.lock().await;
        let request = ReservationRequest::part(bytes);
        self.forget_committed(&mut storage, 0);
        if !self.reserve(&mut storage, request).await.ok()? {
            self.record_refusal(request, None);
            return None;
        }
        self.uploading.fetch_add(bytes, Ordering::Relaxed);
        Some(UploadGuard(Arc::clone(self), bytes))
    }

    /// Returns the bytes of storage that are left for files, or `None` if storage is unlimited. If
    /// one of the file `sizes` does not fit, [`Self::poll_for_storage`] later signals when enough
    /// storage is free.
    pub(crate) async fn available_file_storage(
        &self,
        sizes: &[u64],
    ) -> Result<Option<u64>, StoreError> {
        let room = self
            .available_bytes(ReservationPurpose::Parts, Membership::Member)
            .await?;
        if let Some(size) = sizes.iter().filter(|size| **size > room).min() {
            self.record_refusal(ReservationRequest::part(*size), None);
        }
        Ok(Some(room).filter(|room| *room < u64::MAX))
    }

    /// Returns whether the smallest storage request that was refused now fits, and forgets the
    /// refusal if so. Returns false if no request was refused.
    pub(super) async fn retry_refusal(&self) -> bool {
        let Some(request) = self.state.lock().refused_request else {
            return false;
        };
        let room = self
            .available_bytes(request.purpose, request.membership)
            .await;
        if room.is_ok_and(|room| room >= request.bytes) {
            let mut state = self.state.lock();
            state.refused_request = None;
            state.refused_account = None;
            return true;
        }
        self.record_refusal(request, None);
        false
    }

    /// Reserves storage for the versions that fit. Returns which versions fit, and their total
    /// bytes.
    async fn reserve_versions(
        &self,
        storage: &mut Reservations,
        versions: &[&ValidatedVersion],
        with_files: bool,
        account: Option<Did>,
    ) -> Result<(StorageGrant, u64), StoreError> {
        let membership = membership_of(account);
        let request_for = |purpose, bytes| ReservationRequest {
            purpose,
            bytes,
            membership,
        };
        let total = versions.iter().map(|version| version.bytes() as u64).sum();
        self.forget_committed(storage, total);
        let files = self
            .new_files(storage, if with_files { versions } else { &[] })
            .await?;
        if files.is_empty()
            && self
                .reserve(storage, request_for(ReservationPurpose::Records, total))
                .await?
        {
            return Ok((StorageGrant::All, self.grant(storage, total)));
        }

        self.current_payers(PAYERS_TTL_BEFORE_REFUSAL).await?;
        let mut record_sizes = record_sizes(versions, &files);
        let mut records = BTreeSet::new();
        let mut bytes = 0;
        let mut new_files = BTreeSet::new();
        // Records without new files come first, because they may use storage that files may not.
        for purpose in [ReservationPurpose::Records, ReservationPurpose::Files] {
            let is_candidate = |record_size: &RecordSize| {
                record_size.files.is_empty() == (purpose == ReservationPurpose::Records)
            };
            if !record_sizes
                .iter()
                .any(|(_, record_size)| is_candidate(record_size))
            {
                continue;
            }
            let room = self.available_bytes(purpose, membership).await?;
            let room = room.saturating_sub(self.unstored(storage));
            let mut fitting = Vec::new();
            let mut size = 0_u64;
            for (key, record_size) in record_sizes
                .iter()
                .filter(|(_, record_size)| is_candidate(record_size))
            {
                let needed = size_of_files(record_size.files.difference(&new_files))
                    .saturating_add(record_size.bytes);
                if size.saturating_add(needed) <= room {
                    size = size.saturating_add(needed);
                    new_files.extend(&record_size.files);
                    fitting.push((*key, record_size.bytes));
                } else {
                    self.record_refusal(request_for(purpose, needed), account);
                }
            }
            let version_bytes = fitting.iter().map(|(_, bytes)| bytes).sum();
            // Reserve nothing for a non-member's files. Otherwise anyone could tie up storage by
            // naming files.
            let size = if membership.is_member() {
                size
            } else {
                version_bytes
            };
            if size == 0 {
                continue;
            }
            if self.reserve(storage, request_for(purpose, size)).await? {
                bytes += self.grant(storage, version_bytes);
                records.extend(fitting.iter().map(|(key, _)| (*key).to_owned()));
                storage
                    .granted_files
                    .extend(new_files.iter().filter(|_| membership.is_member()));
            } else {
                self.record_refusal(request_for(purpose, size), account);
            }
        }
        record_sizes.retain(|(key, _)| !records.contains(*key));
        if record_sizes.is_empty() {
            return Ok((StorageGrant::All, bytes));
        }
        let change_bytes = record_sizes
            .iter()
            .map(|(_, record_size)| record_size.change_bytes)
            .sum();
        let changes = change_bytes > 0
            && self
                .reserve(
                    storage,
                    request_for(ReservationPurpose::Changes, change_bytes),
                )
                .await?;
        if changes {
            bytes += self.grant(storage, change_bytes);
        }
        Ok((StorageGrant::Only { records, changes }, bytes))
    }

    /// Returns the files that `versions` name and that are neither counted in the space's size nor
    /// already reserved. The result is empty if any payer has no ceiling.
    async fn new_files(
        &self,
        storage: &mut Reservations,
        versions: &[&ValidatedVersion],
    ) -> Result<BTreeSet<FileRef>, StoreError> {
        if storage.granted == 0 {
            storage.granted_files.clear();
        }

        let mut files: BTreeSet<_> = versions
            .iter()
            .flat_map(|version| files_of(version))
            .collect();
        files.extend(&storage.granted_files);
        if files.is_empty() {
            return Ok(files);
        }

        // Read the payers from the database instead of the cache. With a payer's outdated plan, the
        // host could acknowledge a version whose files do not fit. The host fetches files only
        // after that acknowledgement, when it is too late to refuse the version.
        let payers = self.current_payers(Duration::ZERO).await?;
        if payers.iter().any(|payer| payer.ceiling().is_none()) {
            return Ok(BTreeSet::new());
        }

        let files = self
            .accounts
            .store
            .uncounted_files(&self.space, files)
            .await?;
        storage.granted_files.retain(|file| files.contains(file));
        Ok(&files - &storage.granted_files)
    }

    /// Stops counting reserved bytes that have since been committed, because the database now
    /// counts them. Only messages that are still being ingested can be uncommitted, so
    /// `storage.granted` is capped at their total size. That total excludes the caller's own
    /// message, whose size is `bytes`.
    fn forget_committed(&self, storage: &mut Reservations, bytes: u64) {
        let others = self.ingesting.load(Ordering::Relaxed).saturating_sub(bytes);
        storage.granted = storage.granted.min(others);
    }

    /// Records that `bytes` of versions were reserved, and returns `bytes`.
    fn grant(&self, storage: &mut Reservations, bytes: u64) -> u64 {
        storage.granted += bytes;
        if let Some(used) = &mut self.state.lock().carry_bytes {
            *used += bytes;
        }
        bytes
    }

    /// Returns the bytes of versions and files that are reserved but that the database possibly
    /// does not count yet.
    fn unstored(&self, storage: &Reservations) -> u64 {
        size_of_files(storage.granted_files.iter())
            .saturating_add(storage.granted + self.uploading.load(Ordering::Relaxed))
    }

    /// Returns the bytes that can still be reserved for `purpose`, or `u64::MAX` if there is no
    /// limit. For files, the result also respects the fixed quota (08 §17.1).
    async fn available_bytes(
        &self,
        purpose: ReservationPurpose,
        membership: Membership,
    ) -> Result<u64, StoreError> {
        let store = &self.accounts.store;
        let mut best = AvailableStorage::default();
        for payer in &*self.current_payers(PAYERS_TTL).await? {
            let Some(request) = self.storage_request(payer, purpose, 0) else {
                best = AvailableStorage {
                    bytes: u64::MAX,
                    ..AvailableStorage::default()
                };
                break;
            };
            let room = store.reserve_storage(request).await?;
            best = std::cmp::max_by_key(best, room, |room| room.bytes);
        }

        let is_carry_space = self.state.lock().carry_bytes.is_some();
        let limit = match (purpose, &self.accounts.policy) {
            (ReservationPurpose::Records | ReservationPurpose::Files, _) if is_carry_space => {
                Some(self.measure_carry_space().await?)
            }
            (ReservationPurpose::Files | ReservationPurpose::Parts, Some(policy)) => {
                let now = clock::unix_seconds();
                let quota = remaining_quota(store, &policy.get(), &self.space, now).await?;
                let pending = if purpose == ReservationPurpose::Files {
                    best.pending_files
                } else {
                    0
                };
                quota.map(|quota| quota.saturating_sub(pending))
            }
            _ => None,
        };

        let room = if membership.is_member() {
            best.bytes
        } else {
            best.bytes / 2
        };
        Ok(limit.map_or(room, |limit| limit.min(room)))
    }

    /// Reserves storage with one of the space's payers, and returns whether the request fitted. A
    /// payer that can take the data at full speed is preferred to one that can take it only at the
    /// minimum rate.
    async fn reserve(
        &self,
        storage: &mut Reservations,
        request: ReservationRequest,
    ) -> Result<bool, StoreError> {
        let ReservationRequest {
            purpose,
            bytes,
            membership,
        } = request;

        let carry_bytes = self.state.lock().carry_bytes;
        if purpose == ReservationPurpose::Records
            && carry_bytes.is_some_and(|used| used + bytes > MAX_CARRY_SPACE_BYTES)
            && bytes > self.measure_carry_space().await?
        {
            return Ok(false);
        }

        let store = &self.accounts.store;
        let payers = self.current_payers(PAYERS_TTL).await?;
        if let Some(payer) = payers.iter().find(|payer| payer.ceiling().is_none()) {
            let id = Some(payer.usage.payer());
            if payers.len() > 1 && storage.taken_over_by != id {
                store
                    .take_over_storage(&payer.usage.id(), &self.space)
                    .await?;
                storage.taken_over_by = id;
            }
            return Ok(true);
        }

        if bytes <= storage.slack {
            storage.slack -= bytes;
            return Ok(true);
        }

        let unstored = match purpose {
            ReservationPurpose::Files => self.unstored(storage),
            _ => storage.granted + self.uploading.load(Ordering::Relaxed),
        };
        let unstored = unstored.saturating_add(bytes);
        let at_full_speed = payers
            .iter()
            .filter(|_| payers.len() > 1)
            .map(|payer| (payer, false));
        let attempts: Vec<_> = at_full_speed
            .chain(payers.iter().map(|payer| (payer, true)))
            .collect();

        for (payer, may_slow) in attempts {
            let Some(request) = self.storage_request(payer, purpose, unstored) else {
                continue;
            };
            let spare = if membership.is_member() { 0 } else { unstored };
            let request = StorageRequest {
                limit: request.limit.saturating_sub(spare),
                may_overdraw: may_slow
                    && membership.is_member()
                    && purpose == ReservationPurpose::Changes,
                may_slow,
                ..request
            };

            let room = store.reserve_storage(request).await?;
            if room.bytes >= unstored {
                let is_slowed = room.at_full_speed < unstored;
                self.state.lock().slowed_by_storage = is_slowed.then(|| payer.usage.payer());
                // After a reservation for deletes and access changes, let no further bytes be added
                // without a new reservation. Ordinary writes could otherwise use the headroom that
                // is kept for those changes.
                let has_slack = !is_slowed && purpose != ReservationPurpose::Changes;
                storage.slack = if has_slack { request.slack } else { 0 };
                storage.taken_over_by = None;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Builds the store request that reserves `bytes` under the payer's ceiling. Returns `None` if
    /// the payer has no ceiling.
    fn storage_request<'a>(
        &self,
        payer: &'a Payer,
        purpose: ReservationPurpose,
        bytes: u64,
    ) -> Option<StorageRequest<'a>> {
        let (subscription, allowances) = payer.plan.as_ref()?;
        let ceiling = allowances.ceiling?;
        let share = match self.scope(&self.state.lock(), payer, Membership::Member) {
            Scope::Joined => JOINED_SPACE_STORAGE,
            Scope::Shared | Scope::Public if payer.carry.is_some() => SHARED_SPACE_STORAGE,
            _ => PERSONAL_SPACE_STORAGE,
        };

        let (headroom, ignores_pending_files_below) = match purpose {
            ReservationPurpose::Changes => (CHANGE_HEADROOM.of(ceiling), u64::MAX),
            // Files that are still to be fetched count against a write of records only once the
            // stored data is well over the quota. Otherwise such files could stop an account that
            // is within its quota from writing records.
            ReservationPurpose::Records => (0, ceiling / CEILING_FACTOR * 5 / 4),
            ReservationPurpose::Files => (0, 0),
            ReservationPurpose::Parts => (0, u64::MAX),
        };

        Some(StorageRequest {
            payer: subscription,
            space: self.space,
            limit: share.of(ceiling) + headroom,
            paid_plan_ended_at: allowances.paid_plan_ended_at,
            ignores_pending_files_below,
            may_slow: true,
            slack: RESERVATION_SLACK.of(ceiling),
            bytes,
            may_overdraw: false,
        })
    }

    /// Records a refused request, so that [`Self::poll_for_storage`] signals when it fits.
    /// `account` is the member that sent the versions.
    ///
    /// The refusal appears in a payer's status only if it concerns the payer's own write, or a file
    /// in a space that the payer founded. Other people therefore cannot make the payer's account
    /// look full.
    fn record_refusal(&self, request: ReservationRequest, account: Option<Did>) {
        let mut state = self.state.lock();
        state.refused_request = Some(
            state
                .refused_request
                .map_or(request, |other| other.min(request)),
        );
        state.refused_account = account.or(state.refused_account);
        let is_own = |payer: &&Payer| match (request.purpose, state.refused_account) {
            (ReservationPurpose::Parts, _) => {
                self.scope(&state, payer, Membership::Member) != Scope::Joined
            }
            (_, Some(account)) => payer.carry.is_none_or(|carry| carry.account == account),
            (_, None) => false,
        };
        for payer in state.payers.iter().filter(is_own) {
            payer.usage.record_refusal();
        }
    }
}

impl ReservationRequest {
    fn part(bytes: u64) -> ReservationRequest {
        ReservationRequest {
            purpose: ReservationPurpose::Parts,
            bytes,
            membership: Membership::Member,
        }
    }
}

/// Groups a message's versions by record key, and returns the size of each record, smallest first.
/// Only files in `new_files` count.
fn record_sizes<'a>(
    versions: &[&'a ValidatedVersion],
    new_files: &BTreeSet<FileRef>,
) -> Vec<(&'a str, RecordSize)> {
    let mut by_key = BTreeMap::<_, RecordSize>::new();
    for version in versions {
        let record_size = by_key.entry(version.checked.version.key()).or_default();
        let bytes = version.bytes() as u64;
        let mut files = files_of(version);
        files.retain(|file| new_files.contains(file));
        record_size.bytes += bytes;
        record_size.change_bytes += if version.is_small_change() { bytes } else { 0 };
        record_size.files.extend(files);
    }
    let mut record_sizes: Vec<_> = by_key.into_iter().collect();
    record_sizes.sort_by_cached_key(|(_, size)| {
        size_of_files(size.files.iter()).saturating_add(size.bytes)
    });
    record_sizes
}

/// Returns the membership of a message's sender. `account` is known only if the sender is a member.
fn membership_of(account: Option<Did>) -> Membership {
    match account {
        Some(_) => Membership::Member,
        None => Membership::NonMember,
    }
}

/// The files that the host fetches for a version. A stub has none.
fn files_of(validated: &ValidatedVersion) -> Vec<FileRef> {
    let version = &validated.checked.version;
    if version.is_stub() {
        Vec::new()
    } else {
        file_refs(version)
    }
}

fn size_of_files<'a>(files: impl Iterator<Item = &'a FileRef>) -> u64 {
    files.fold(0, |sum, file| sum.saturating_add(file.size))
}
