//! What a front-end keeps for a parked socket, so that it can answer the device's hellos itself.

use bytes::Bytes;
use minca_record::hash::sha256;
use minca_sync::message::Holds;
use minca_sync::shallow::Depth;

/// A hash of a space's sums, read key and ingest policy. A parked socket misses nothing while its
/// space's stamp stays the same.
pub type Stamp = [u8; 16];

/// The state of a parked socket, apart from its ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parking {
    /// The space's stamp when the socket was parked.
    pub stamp: Stamp,
    /// The [`interests_digest`] of the device's last hello.
    pub interests: [u8; 16],
    /// The host's reply to a hello, as a complete data message.
    pub reply: Bytes,
    /// Whether the device's unchanged hellos get no reply. A reply would make the device ask again
    /// for a version that it cannot get.
    pub is_silent: bool,
    /// The payer that the socket counts against.
    pub payer: u64,
}

/// A hash of the members of a hello that a ticket records. Workers and front-ends of adjacent
/// releases must compute the same value, or every hello wakes its socket.
pub fn interests_digest(holds: &Holds, depth: Depth, checks_files: bool) -> [u8; 16] {
    let mut input = vec![u8::from(depth == Depth::Shallow), u8::from(checks_files)];
    if let Holds::Only(names) = holds {
        input.push(1);
        for name in names {
            input.extend_from_slice(&(name.len() as u64).to_be_bytes());
            input.extend_from_slice(name.as_bytes());
        }
    }
    let mut digest = [0; 16];
    digest.copy_from_slice(&sha256(&input)[..16]);
    digest
}
