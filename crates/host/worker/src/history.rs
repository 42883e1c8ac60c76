//! Loads access histories on the CPU pool, in steps that are charged to the space's payer.

use std::sync::Arc;
use std::time::Instant;

use backup::{HISTORY_PAGE_BYTES, HistoryError, Step, load_history};
use engine::Judge;
use rows::{LoadSize, OpenedSpace};
use store::{Store, StoreError};

use crate::accounts::SpaceAccount;
use crate::database::parse_constitution;
use crate::scheduling::{CpuPool, Submitter};

/// The cost of a step in the pool's queue, apart from its bytes.
const STEP_MICROS: u64 = 5_000;

/// Serves both the opening of spaces and the pass applier.
pub(crate) struct HistoryLoader {
    store: Arc<Store>,
    pool: Arc<CpuPool>,
}

impl HistoryLoader {
    pub(crate) fn new(store: Arc<Store>, pool: Arc<CpuPool>) -> HistoryLoader {
        HistoryLoader { store, pool }
    }

    /// Whether a history takes more than one read.
    pub(crate) fn is_paged(size: &LoadSize) -> bool {
        size.access.bytes > HISTORY_PAGE_BYTES as u64
    }

    /// The memory that loading needs in addition to the finished history, in bytes. A page is copied
    /// while it is read, unpacked and parsed, and it can be one version of the maximum size.
    pub(crate) fn peak_bytes(size: &LoadSize) -> usize {
        let bytes = usize::try_from(size.access.bytes).unwrap_or(usize::MAX);
        4 * bytes.min(link::MAX_MESSAGE_BYTES)
    }

    /// Reads a space's state, with its access versions if they fit one page.
    pub(crate) async fn read(
        &self,
        account: &SpaceAccount,
        size: &LoadSize,
    ) -> Result<Option<OpenedSpace>, StoreError> {
        if HistoryLoader::is_paged(size) {
            self.store.space_summary(&account.space()).await
        } else {
            self.store.open_space(&account.space()).await
        }
    }

    /// Replays the history of a space that [`HistoryLoader::read`] returned, and takes its access
    /// versions.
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
        let run = |step: Step| self.run(account, micros, step);
        load_history(&self.store, constitution, preloaded, run).await
    }

    /// Runs `work`, estimated to take `micros`, in the payer's turn, and charges it. `None` if it panics.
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
