//! Verifies the note in a peer's `who` message (04 §6.4).

use minca_record::did::Did;
use minca_record::json::Value;
use minca_record::note::Note;
use minca_sync::who::verify_who_note;
use tokio::sync::Semaphore;

/// The most notes that are verified at once. Further notes wait in a queue that needs no limit of
/// its own: a connection waits for the result for one note before it submits another, so the queue
/// holds at most one note per connection.
const MAX_CONCURRENT_CHECKS: usize = 2;

#[derive(Debug)]
pub(crate) struct NoteVerifier(Semaphore);

impl Default for NoteVerifier {
    fn default() -> NoteVerifier {
        NoteVerifier(Semaphore::new(MAX_CONCURRENT_CHECKS))
    }
}

impl NoteVerifier {
    /// Returns the note in `payload`, the content of a `who` message, if the note is valid for the
    /// session key `session` according to this machine's clock. Returns `None` otherwise.
    pub(crate) async fn verify(&self, session: Did, payload: Value) -> Option<Note> {
        let _permit = self.0.acquire().await.ok()?;
        let check = move || verify_who_note(&payload, &session, clock::unix_seconds());
        tokio::task::spawn_blocking(check).await.ok()?
    }
}
