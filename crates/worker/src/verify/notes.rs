//! Verifies the note in a peer's `who` message (04 §6.4).

use minca_record::did::Did;
use minca_record::json::Value;
use minca_sync::who::verify_who_note;
use tokio::sync::Semaphore;

/// Each connection waits for its own check, which bounds the queue.
const MAX_CONCURRENT_CHECKS: usize = 2;

#[derive(Debug)]
pub(crate) struct NoteVerifier(Semaphore);

impl Default for NoteVerifier {
    fn default() -> NoteVerifier {
        NoteVerifier(Semaphore::new(MAX_CONCURRENT_CHECKS))
    }
}

impl NoteVerifier {
    /// The account that delegates to `session`, if the note is valid by this machine's clock.
    pub(crate) async fn verified_account(&self, session: Did, payload: Value) -> Option<Did> {
        let _permit = self.0.acquire().await.ok()?;
        let check = move || {
            let now = clock::unix_seconds();
            verify_who_note(&payload, &session, now).map(|note| note.root())
        };
        tokio::task::spawn_blocking(check).await.ok()?
    }
}
