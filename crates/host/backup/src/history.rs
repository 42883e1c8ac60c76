//! Loads a space's access history from the database and replays it in small, cancellable steps.

use engine::Judge;
use minca_record::constitution::Constitution;
use rows::StoredVersion;
use store::{HostedSpace, Store, StoreError};

use crate::scrub::metadata::parse_constitution;

/// The size limit in bytes of one page of access changes that is read from the database. A larger
/// access change gets a page of its own.
pub const HISTORY_PAGE_BYTES: usize = 1 << 20;

const PAGE_VERSIONS: usize = 500;

/// The amount of replay work that one [`HistoryStep`] may do, in steps (the unit in which the
/// engine meters a replay). This much work takes a few milliseconds.
const REPLAY_STEPS: u64 = 200_000;

/// A short piece of CPU-bound work that loads or replays part of an access history. Returns the
/// updated [`Judge`], or `None` if a version is corrupt.
pub type HistoryStep = Box<dyn FnOnce() -> Option<Box<Judge>> + Send>;

/// The reason why [`load_history`] failed.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A stored version is damaged.
    #[error("a stored access version is corrupt")]
    Corrupt,
    /// A [`HistoryStep`] did not finish, for example because it panicked.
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
    run: impl Fn(HistoryStep) -> F,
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
            // An empty page means that none of the requested access changes exists any more. Access
            // changes are only deleted together with their space, so the space must have been
            // deleted.
            remaining = &remaining[last.ok_or(StoreError::NotHosted)? + 1..];
        }

        let page = std::mem::take(&mut page);
        let is_complete = remaining.is_empty();
        let step = run(Box::new(move || {
            judge.load(&page).ok()?;
            // Replay only once all pages are loaded, because the replay of a partial history would
            // have to be undone.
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

/// Calls [`load_history`] for a hosted or retained space, and runs the CPU-bound work on Tokio's
/// blocking threads.
///
/// # Errors
/// [`HistoryError`]. A damaged constitution counts as [`HistoryError::Corrupt`].
pub async fn load_stored_history(store: &Store, row: &HostedSpace) -> Result<Judge, HistoryError> {
    let constitution = parse_constitution(row.space, &row.constitution);
    let constitution = constitution.ok_or(HistoryError::Corrupt)?;
    let run = |step| async move { tokio::task::spawn_blocking(step).await.ok() };
    load_history(store, constitution, None, run).await
}
