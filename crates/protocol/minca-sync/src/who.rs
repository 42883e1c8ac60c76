//! Verifies the note in a `who` message, which links a session key to an account (04 §6.4).

use minca_record::{did::Did, json::Value, note::Note};

/// Returns the note in a `who` payload if it is valid at `now_seconds` (Unix time) and was issued
/// to the `session` key. The peer's account is the note's [`root`](Note::root).
///
/// Costs one signature verification.
pub fn verify_who_note(payload: &Value, session: &Did, now_seconds: u64) -> Option<Note> {
    let note = payload.as_object()?.get("note")?;
    let note = Note::check(note, session).ok()?;
    note.is_valid_at(now_seconds).then_some(note)
}
