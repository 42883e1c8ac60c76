//! The library's lower layers, for a program that needs a space's raw versions or drives a
//! connection itself. Holdfast's folder sync and command line use them. Most apps need only the
//! crate's root.
//!
//! | Task | Call |
//! | --- | --- |
//! | Read versions or the access history beside other handles | [`SpaceHandle::inspect`](crate::SpaceHandle::inspect) |
//! | Own a space's [`Replica`](replica::Replica) | [`Manual::replica`] |
//! | Keep that replica connected in your own loop | [`Session`] |
//! | Speak the protocol without an account's folder | [`Replica::in_memory`](replica::Replica::in_memory), [`Connection`](connection::Connection) |
//!
//! The owner of a replica does what a handle would do. It [sends](Session::send) its writes,
//! [maintains](Manual::maintain) the space after each sync, and
//! [replaces](Manual::replace_reused_key) a retired device key.

pub use crate::account::nodes_to_dial;
pub use crate::api::membership::resolve_invite;
pub use crate::api::{Admission, ExclusiveFiles, Manual, Succession, Successor, is_guest_at};
pub use crate::reports::parse_node_url;
pub use crate::storage::work_done::WorkDone;
pub use crate::sync::sessions::{Disconnection, Session, SessionEvent};

/// Device keys, and sources of random bytes.
pub mod identity {
    pub use crate::model::identity::Device;

    /// Sources of random bytes.
    pub mod randomness {
        pub use crate::model::identity::randomness::{
            RandomnessError, SeededRandomness, random_bytes,
        };
    }
}

/// A space's errors, and the signing of versions.
pub mod space {
    pub use crate::model::space::SpaceError;

    /// Versions that are not yet signed.
    pub mod draft {
        pub use crate::model::space::draft::{Draft, Position, new_record_key};
    }
}

/// The versions and files on this device.
pub mod storage {
    pub use crate::storage::StorageError;

    /// The encrypted files of one space.
    pub mod files {
        pub use crate::storage::files::{
            DiskFileStore, FileAdder, FileError, FileStore, OpenError, chunks_for_range,
            files_entry,
        };
    }

    /// The versions of one space.
    pub mod local_store {
        pub use crate::storage::local_store::{
            Checked, Confirmations, FileReferences, Lines, LocalStore, Signer, to_stub,
        };
    }
}

/// The sans-I/O sync state machine.
pub mod sync {
    pub use crate::replica::protocol::{
        Effect, Event, ServeMode, SyncMachine, SyncStatus, TransferError,
    };

    /// The validation of incoming versions.
    pub mod gatekeeper {
        pub use crate::replica::protocol::gatekeeper::{Gatekeeper, Refusal, author_account};
    }
}

/// One device's copy of a space, and its writes.
pub mod replica {
    pub use crate::replica::{
        BodyError, Drafter, FileTransfers, Files, Inheritance, Keep, KeyExposure, KeyWriter, Keys,
        Maintenance, RecordRange, Reduction, Reductions, Replica, Roster,
    };

    /// The cutoffs of access changes.
    pub mod cutoff {
        pub use crate::replica::cutoff::{for_account, for_key};
    }

    /// The extra mirror directories.
    pub mod mirrors {
        pub use crate::replica::mirrors::{
            MARKER, MirrorFailure, MirrorStatus, answers, check_answers, delete_files, examine,
            file_bytes, has_space, is_absent, is_available, space_directories, wait_until_awake,
        };
    }
}

/// The data folder.
pub mod folder {
    pub use crate::folder::{FolderMonitor, check_mirror_is_local, read_object, write_secret};

    /// A space's entry in the data folder.
    pub mod entry {
        pub use crate::folder::entry::{Purpose, SpaceEntry, is_same_node};
    }
}

/// The WebSocket between a replica and a host.
pub mod connection {
    pub use crate::network::connection::reconnect::{DisconnectReason, ReconnectBackoff};
    pub use crate::network::connection::{
        BorrowedReplica, ConnectError, Connection, ConnectionError, ConnectionEvent, DialError,
        DialParams, FetchError, Observer, Options, Redial, ReplicaAccess,
    };

    /// A relay's mailbox.
    pub mod mailbox {
        pub use crate::network::connection::mailbox::{fetch, store};
    }

    /// A connection without a replica, for load generation.
    pub mod push_only {
        pub use crate::network::connection::push_only::{
            Feedback, Pusher, ResponseReader, batch, live_push, open, want,
        };
    }
}

/// The hosting API, and the account's registry and carry spaces.
pub mod hosts {
    pub use crate::network::hosting::api::{
        CallError, HostClient, MAX_RESPONSE_BYTES, SubscriptionClient, VerifiedStatus,
    };
    pub use crate::network::hosting::passes::{close_carry_space, update_passes};
    pub use crate::network::hosting::registry::{RegisteredHost, list_hosts, save_host};
    pub use crate::network::hosting::trial::Trial;

    /// The spaces that an account derives from its seed.
    pub mod account_spaces {
        pub use crate::network::hosting::account_spaces::{
            carry_space, create_invite, derive, registry,
        };
    }
}

/// The host of in-memory clients, which this workspace's tests also serve over TCP.
#[doc(hidden)]
pub mod memory_host {
    pub use crate::network::memory_host::socket::{handshake, serve};
    pub use crate::network::memory_host::space::HostedSpace;
}
