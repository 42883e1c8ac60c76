//! Ids of replicas, ops, nodes, blobs and versions (hub §1.1).

use std::fmt;
use std::str::FromStr;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The text is not a full hexadecimal id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected {digits} hexadecimal digits")]
pub struct ParseIdError {
    digits: usize,
}

/// Defines a fixed-size id that is ordered by its bytes and written in hexadecimal.
macro_rules! byte_id {
    ($(#[$doc:meta])* $name:ident, $len:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name([u8; $len]);

        impl $name {
            /// Wraps the raw bytes.
            pub const fn from_bytes(bytes: [u8; $len]) -> Self {
                Self(bytes)
            }

            /// The raw bytes.
            pub const fn as_bytes(&self) -> &[u8; $len] {
                &self.0
            }
        }

        impl fmt::Display for $name {
            /// Lowercase hexadecimal. A precision, as in `{:.8}`, abbreviates it.
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&HEXLOWER.encode(&self.0))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                let bytes = HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok();
                let bytes = bytes.and_then(|bytes| bytes.try_into().ok());
                bytes.map(Self).ok_or(ParseIdError { digits: 2 * $len })
            }
        }
    };
}

byte_id!(
    /// The author of a chain of ops.
    ReplicaId,
    16
);
byte_id!(
    /// The SHA-256 of a file's content (hub §2.3).
    BlobId,
    32
);
byte_id!(
    /// The hash of a version's frontier (hub §3.4).
    VersionId,
    32
);

impl ReplicaId {
    /// Reserved for [`ROOT`] and [`TRASH`].
    pub const ZERO: Self = Self([0; 16]);
}

impl BlobId {
    /// The id of the empty blob, which is the content of a new file.
    pub const EMPTY: Self = Self([
        0xe3, 0xb0, 0xc4, 0x42, 0x98, 0xfc, 0x1c, 0x14, 0x9a, 0xfb, 0xf4, 0xc8, 0x99, 0x6f, 0xb9,
        0x24, 0x27, 0xae, 0x41, 0xe4, 0x64, 0x9b, 0x93, 0x4c, 0xa4, 0x95, 0x99, 0x1b, 0x78, 0x52,
        0xb8, 0x55,
    ]);

    /// Hashes `content`.
    pub fn of(content: &[u8]) -> Self {
        Self(Sha256::digest(content).into())
    }
}

/// The id of an op. The order of ids extends the causal order and breaks all ties (hub §2.1).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct OpId {
    /// The Lamport timestamp.
    pub counter: u64,
    /// The author.
    pub replica: ReplicaId,
}

/// The id of a node, which is the id of the op that created it.
pub type NodeId = OpId;

/// The root directory.
pub const ROOT: NodeId = OpId::new(0, ReplicaId::ZERO);
/// The parent of deleted nodes (hub §1.4).
pub const TRASH: NodeId = OpId::new(1, ReplicaId::ZERO);

impl OpId {
    /// The id with this counter and author.
    pub const fn new(counter: u64, replica: ReplicaId) -> Self {
        Self { counter, replica }
    }

    /// The counter and the low 32 bits of the replica id, as used in name suffixes (hub §1.5).
    pub fn short(&self) -> String {
        format!(
            "{}-{}",
            self.counter,
            HEXLOWER.encode(&self.replica.0[12..])
        )
    }
}

impl fmt::Display for OpId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.counter, self.replica)
    }
}

impl fmt::Debug for OpId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
