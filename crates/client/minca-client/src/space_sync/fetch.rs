//! Downloads one attached file that the app has asked for (05 §16.6).

use std::ops::Range;

use minca_record::files::FileRef;

use crate::connection::Connection;
use crate::replica::Replica;
use crate::reports::ClientError;
use crate::sync::TransferError;

/// The state of a download after [`advance_fetch`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchState {
    /// The host was asked, and has not delivered a chunk yet.
    Asked,
    /// The host has delivered chunks, or has answered that it limits the rate.
    Receiving,
    Ended(Result<(), TransferError>),
}

/// Asks the connected host for a file or some of its `chunks`, unless that is under way or has just ended.
pub(crate) fn advance_fetch(
    connection: &mut Connection,
    replica: &mut Replica,
    file: FileRef,
    chunks: Option<Range<u32>>,
) -> FetchState {
    let node = connection.node();
    let mut result = connection.take_fetch_result(&file.id);
    if result.is_none() && !replica.sync().is_fetching(&node, &file.id) {
        connection.queue_fetch(replica, file, chunks);
        result = connection.take_fetch_result(&file.id);
    }
    let sync = replica.sync();
    match result {
        Some(result) => FetchState::Ended(result),
        None if sync.chunks_fetched(&node, &file.id) > 0
            || sync.is_fetch_slowed(&node, &file.id) =>
        {
            FetchState::Receiving
        }
        None => FetchState::Asked,
    }
}

/// Returns whether this device lacks an intact copy of a file that one of its records references.
pub(crate) fn needs_download(replica: &mut Replica, file: FileRef) -> Result<bool, TransferError> {
    if !replica.store().references_file(&file.id) {
        return Err(TransferError::Unreferenced);
    }
    Ok(!replica.sync_mut().files_mut().ensure_local(&file.id)?)
}

/// Reports a file as lost if this device added it, because the user would wait in vain for its upload.
pub(crate) fn explain_failure(replica: &Replica, file: FileRef, error: ClientError) -> ClientError {
    let is_at_no_host = match &error {
        ClientError::NoHost => true,
        ClientError::FileUnavailable(failures) if !failures.is_empty() => failures
            .iter()
            .all(|(_, failure)| matches!(failure, ClientError::Transfer(TransferError::Missing))),
        _ => false,
    };
    let store = replica.store();
    let origin = store.file_references().origin(&file.id);
    if is_at_no_host && origin.is_some_and(|version| store.is_own(&version)) {
        ClientError::FileLost
    } else {
        error
    }
}
