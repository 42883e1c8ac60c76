//! Sends stored versions, which it writes directly into `versions` messages.

use minca_record::version::write_joined;
use minca_sync::message::{RequestId, Want, write_versions_with};
use rows::StoredVersion;

use crate::connection::PeerIo;

/// The most bytes that a message adds to the stored pieces of one version.
const VERSION_OVERHEAD: usize = r#""body":,"proof":,,"#.len();

/// Room for the message's other members, and for the end of its envelope.
const MESSAGE_OVERHEAD: usize = 128;

/// The bytes of versions at which a message is full. No file frame can overtake a message that is
/// being written, and the reference client waits only 5 s for one.
const MESSAGE_BYTES: usize = 256 << 10;

/// Sends `versions` without completing any request.
pub(super) fn send_unsolicited(versions: &[&StoredVersion], io: &mut PeerIo<'_>) {
    if !versions.is_empty() {
        send(None, versions, io);
    }
}

/// Sends the `selected` ones of the versions that were `found` for `want`, and completes that
/// request.
///
/// The peer asks again for the ids after an answer's last version, unless the answer is empty
/// (05 §6.4). Versions in another order than the request's therefore travel in a message of their
/// own. Only if `may_split` does a long answer begin in messages that name no request.
pub(super) fn send_answer(
    want: &Want,
    found: &[StoredVersion],
    mut selected: Vec<&StoredVersion>,
    may_split: bool,
    io: &mut PeerIo<'_>,
) {
    let selected_ids = selected.iter().map(|version| version.id);
    if selected_ids.eq(found.iter().map(|version| version.id)) {
        return if may_split {
            send(Some(want.id), &selected, io)
        } else {
            io.send(|buffer| write(buffer, Some(want.id), &selected))
        };
    }
    match found.last() {
        Some(last) if want.ids.last() != Some(&last.id) => {
            io.send(|buffer| write(buffer, Some(want.id), &[last]));
            selected.retain(|version| version.id != last.id);
            send_unsolicited(&selected, io);
        }
        _ => {
            send_unsolicited(&selected, io);
            io.send(|buffer| write(buffer, Some(want.id), &[]));
        }
    }
}

/// Sends the intact `versions` in as many messages as they need. The last one names `request`.
fn send(request: Option<RequestId>, versions: &[&StoredVersion], io: &mut PeerIo<'_>) {
    let mut start = 0;
    let mut bytes = 0;
    for (index, version) in versions.iter().enumerate() {
        if version.is_damaged() {
            continue;
        }
        if bytes > 0 && bytes + version.stored_bytes() > MESSAGE_BYTES {
            io.send(|buffer| write(buffer, None, &versions[start..index]));
            start = index;
            bytes = 0;
        }
        bytes += version.stored_bytes();
    }
    io.send(|buffer| write(buffer, request, &versions[start..]));
}

/// Writes a `versions` message, leaving out the damaged versions. The buffer grows only once.
fn write(buffer: &mut Vec<u8>, request: Option<RequestId>, versions: &[&StoredVersion]) {
    let bytes: usize = versions.iter().map(|version| version.stored_bytes()).sum();
    buffer.reserve(bytes + versions.len() * VERSION_OVERHEAD + MESSAGE_OVERHEAD);
    let intact = versions.iter().filter(|version| !version.is_damaged());
    write_versions_with(buffer, request, intact, |buffer, version| {
        let proof = version.proof.as_deref();
        write_joined(buffer, &version.envelope, proof, version.body.as_deref());
    });
}
