//! Loads and replays a stored access history in bounded steps, for every reader of one.

use engine::Judge;
use minca_record::constitution::Constitution;
use rows::StoredVersion;
use store::{HostedSpace, Store, StoreError};

use crate::scrub::metadata::parse_constitution;

/// A page has at most this many bytes, or else one version.
pub const HISTORY_PAGE_BYTES: usize = 1 << 20;

const PAGE_VERSIONS: usize = 500;

/// The replay's steps per [`Step`], which take a few milliseconds.
const REPLAY_STEPS: u64 = 200_000;

/// Some CPU-bound work on a history. `None` means that a version is corrupt.
pub type Step = Box<dyn FnOnce() -> Option<Box<Judge>> + Send>;

/// Why a history was not loaded.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A stored version is damaged.
    #[error("a stored access version is corrupt")]
    Corrupt,
    /// A step did not finish.
    #[error("the replay of an access history failed")]
    Interrupted,
}

/// Builds a space's [`Judge`]. Dropping the future cancels the work after the current step.
///
/// `preloaded` is the whole history, if the caller has read it. `run` performs a step on another
/// thread, and returns `None` if it panics.
///
/// # Errors
/// [`HistoryError`].
pub async fn load_history<F>(
    store: &Store,
    constitution: Constitution,
    preloaded: Option<Vec<StoredVersion>>,
    run: impl Fn(Step) -> F,
) -> Result<Judge, HistoryError>
where
    F: Future<Output = Option<Option<Box<Judge>>>>,
{
    let space = constitution.id();
    let ids = match preloaded {
        Some(_) => Vec::new(),
        None => store.access_ids(&space).await?,
    };
    let mut judge = Box::new(Judge::new(constitution));
    let mut remaining = &ids[..];
    let mut page = preloaded.unwrap_or_default();
    while !page.is_empty() || !remaining.is_empty() || !judge.is_settled() {
        if !remaining.is_empty() {
            let requested = &remaining[..remaining.len().min(PAGE_VERSIONS)];
            page = store
                .versions(&space, requested, HISTORY_PAGE_BYTES)
                .await?;
            let last = page
                .last()
                .and_then(|last| requested.iter().position(|id| *id == last.id));
            // Access versions disappear only with their space.
            remaining = &remaining[last.ok_or(StoreError::NotHosted)? + 1..];
        }
        let page = std::mem::take(&mut page);
        let is_complete = remaining.is_empty();
        let step = run(Box::new(move || {
            judge.load(&page).ok()?;
            // Replaying a part would have to be undone.
            if is_complete {
                judge.advance(REPLAY_STEPS);
            }
            Some(judge)
        }));
        let finished = step.await.ok_or(HistoryError::Interrupted)?;
        judge = finished.ok_or(HistoryError::Corrupt)?;
    }
    Ok(*judge)
}

/// [`load_history`] for a space that is hosted or retained, with the steps on blocking threads.
///
/// # Errors
/// [`HistoryError`]. A damaged constitution counts as [`HistoryError::Corrupt`].
pub async fn load_stored_history(store: &Store, row: &HostedSpace) -> Result<Judge, HistoryError> {
    let constitution = parse_constitution(row.space, &row.constitution);
    let constitution = constitution.ok_or(HistoryError::Corrupt)?;
    let run = |step| async move { tokio::task::spawn_blocking(step).await.ok() };
    load_history(store, constitution, None, run).await
}
