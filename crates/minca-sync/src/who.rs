//! Whose key a peer's is: the note in its `who` (04 §6.4).

use minca_record::{did::Did, json::Value, note::Note, required::required_to_read};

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

/// Whether a note lets its key read the space, as it must for its account to
/// count as a reader on this socket. That its key isn't revoked is besides
/// (04 §6.4).
pub fn lets_read(note: &Note, space: &str) -> bool {
    note.grants(&required_to_read(space))
}
