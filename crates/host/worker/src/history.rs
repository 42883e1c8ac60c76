//! Loads access histories on the CPU pool, one task at a time. The CPU time is charged to the
//! space's payer.

use std::sync::Arc;
use std::time::Instant;

use backup::{HISTORY_PAGE_BYTES, HistoryError, HistoryStep, load_history};
use engine::Judge;
use rows::{LoadSize, OpenedSpace};
use store::{Store, StoreError};

use crate::accounts::SpaceAccount;
use crate::database::parse_constitution;
use crate::scheduling::{CpuPool, Submitter};

/// The estimated CPU time of one task that replays part of an access history, in microseconds. The
/// estimate excludes the time that grows with the bytes that the task parses. The CPU pool
/// schedules by this estimate.
const STEP_MICROS: u64 = 5_000;

/// Loads a space's access history, both for opening the space and for applying its passes.
pub(crate) struct HistoryLoader {
    store: Arc<Store>,
    pool: Arc<CpuPool>,
}

impl HistoryLoader {
    pub(crate) fn new(store: Arc<Store>, pool: Arc<CpuPool>) -> HistoryLoader {
        HistoryLoader { store, pool }
    }

    /// Whether the access history is too large for one read, and must be loaded in pages.
    pub(crate) fn is_paged(size: &LoadSize) -> bool {
        size.access.bytes > HISTORY_PAGE_BYTES as u64
    }

    /// Returns the bytes of memory that loading needs in addition to the finished history. Several
    /// copies of a page exist while it is read, unpacked and parsed, and a page can be as large as
    /// the largest message.
    pub(crate) fn peak_bytes(size: &LoadSize) -> usize {
        let bytes = usize::try_from(size.access.bytes).unwrap_or(usize::MAX);
        4 * bytes.min(link::MAX_MESSAGE_BYTES)
    }

    /// Reads a space's stored state. The result includes the versions of the access history only if
    /// they are small enough for one read. Returns `None` if the space is neither hosted nor
    /// awaiting a restore.
    pub(crate) async fn read(
        &self,
        account: &SpaceAccount,
        size: &LoadSize,
    ) -> Result<Option<OpenedSpace>, StoreError> {
        if HistoryLoader::is_paged(size) {
            self.store
                .open_space_without_history(&account.space())
                .await
        } else {
            self.store.open_space(&account.space()).await
        }
    }

    /// Replays the access history of `stored`, a result of [`HistoryLoader::read`]. Any preloaded
    /// access versions are moved out of `stored`.
    pub(crate) async fn replay(
        &self,
        account: &Arc<SpaceAccount>,
        size: &LoadSize,
        stored: &mut OpenedSpace,
    ) -> Result<Judge, HistoryError> {
        let constitution = parse_constitution(account.space(), &stored.constitution);
        let constitution = constitution.ok_or(HistoryError::Corrupt)?;
        account.set_founders(&constitution);
        let preloaded =
            (!HistoryLoader::is_paged(size)).then(|| std::mem::take(&mut stored.access));
        let micros = STEP_MICROS.min(100 * size.access.count)
            + size.access.bytes.min(HISTORY_PAGE_BYTES as u64) / 100;
        let run = |step: HistoryStep| self.run(account, micros, step);
        load_history(&self.store, constitution, preloaded, run).await
    }

    /// Runs `work` on the CPU pool, and charges the time that it takes to the space's payer.
    /// `micros` is the estimated time, for scheduling. Returns `None` if `work` panics.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        account: &Arc<SpaceAccount>,
        micros: u64,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let measured = move || {
            let started = Instant::now();
            (work(), started.elapsed())
        };
        let (result, elapsed) = self
            .pool
            .run(Submitter::host(account.space()), micros, measured)
            .await?;
        account.record_cpu(elapsed.as_micros().try_into().unwrap_or(0));
        Some(result)
    }
}
