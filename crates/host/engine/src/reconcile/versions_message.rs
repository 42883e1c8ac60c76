//! Writes stored versions directly into a `versions` message.

use minca_record::version::write_joined;
use minca_sync::message::{RequestId, write_versions_with};
use rows::StoredVersion;

/// The most bytes that a message adds to the stored pieces of one version.
const VERSION_OVERHEAD: usize = r#""body":,"proof":,,"#.len();

/// Room for the message's other members, and for the end of its envelope.
const MESSAGE_OVERHEAD: usize = 128;

/// Writes a `versions` message, leaving out the damaged versions. The buffer grows only once.
pub(super) fn write(buffer: &mut Vec<u8>, request: Option<RequestId>, versions: &[StoredVersion]) {
    let bytes: usize = versions.iter().map(StoredVersion::stored_bytes).sum();
    buffer.reserve(bytes + versions.len() * VERSION_OVERHEAD + MESSAGE_OVERHEAD);
    let intact = versions.iter().filter(|version| !version.is_damaged());
    write_versions_with(buffer, request, intact, |buffer, version| {
        let proof = version.proof.as_deref();
        write_joined(buffer, &version.envelope, proof, version.body.as_deref());
    });
}
