//! Whose key a peer's is: the note in its `who` (04 §6.4).

use minca_record::{did::Did, json::Value, note::Note};

/// The note a `who` shows: good at the moment it arrives, and for the key the
/// handshake proved. The account is its [`root`](Note::root). `None` where it
/// shows no account.
///
/// Verifies one signature.
pub fn shown_note(payload: &Value, session: &Did, now_seconds: u64) -> Option<Note> {
    let note = payload.as_object()?.get("note")?;
    let note = Note::check(note, session).ok()?;
    note.in_time(now_seconds).then_some(note)
}
