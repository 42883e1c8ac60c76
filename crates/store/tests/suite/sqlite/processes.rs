//! Other processes: one that has the folder open, and ones that are killed while
//! they write.

use std::sync::Arc;

use store::{OpenError, SqliteStore};

use crate::conformance::Database;

use crate::killing::{
    commit_until_killed, has_time, kill_again_and_again, next_report, start_child, told,
};

#[tokio::test]
async fn what_was_committed_outlives_a_killed_process() {
    if let Some(folder) = told() {
        let store = SqliteStore::open(folder.as_ref()).await.unwrap();
        return commit_until_killed(&store).await;
    }
    let folders = if has_time() { 15 } else { 1 };
    for _ in 0..folders {
        let folder = tempfile::tempdir().unwrap();
        let open = async || {
            let store: Arc<dyn Database> =
                Arc::new(SqliteStore::open(folder.path()).await.unwrap());
            store
        };
        kill_again_and_again(20, folder.path().to_str().unwrap(), open).await;
    }
}

#[tokio::test]
async fn a_folder_another_process_has_open_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let (mut child, mut out) = start_child(folder.path().to_str().unwrap());
    next_report(&mut out).await.unwrap();
    let refused = SqliteStore::open(folder.path()).await.err().unwrap();
    assert!(matches!(refused, OpenError::InUse), "{refused}");
    child.kill().await.unwrap();
    SqliteStore::open(folder.path()).await.unwrap();
}
