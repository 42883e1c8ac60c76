//! The library's lower layers, for a program that needs a space's raw versions or drives a connection itself.
//! Holdfast's folder sync and command line use them. Most apps need only the crate's root.
//!
//! | Task | Call |
//! | --- | --- |
//! | Read versions or the access history beside other handles | [`SpaceHandle::inspect`](crate::SpaceHandle::inspect) |
//! | Own a space's [`Replica`](replica::Replica) | [`Manual::replica`] |
//! | Keep that replica connected in your own loop | [`Session`] |
//! | Speak the protocol without an account's folder | [`Replica::in_memory`](replica::Replica::in_memory), [`Connection`](connection::Connection) |
//!
//! The owner of a replica does what a handle would do. It [sends](Session::send) its writes,
//! [maintains](Manual::maintain) the space after each sync, and [replaces](Manual::replace_reused_key) a retired
//! device key.

pub use crate::api::{
    Admission, Disconnection, ExclusiveFiles, Manual, Session, SessionEvent, Succession, Successor,
    is_guest_at, nodes_to_dial, parse_node_url, resolve_invite,
};

/// Accounts, device keys and sources of random bytes.
pub mod identity {
    pub use crate::identity::*;
}

/// A space's constitution and keys, and the signing of versions.
pub mod space {
    pub use crate::space::*;
}

/// The versions and files on this device.
pub mod storage {
    pub use crate::storage::*;
}

/// The sans-I/O sync state machine, and the validation of incoming versions.
pub mod sync {
    pub use crate::sync::*;
}

/// One device's copy of a space, and its writes.
pub mod replica {
    pub use crate::replica::*;
}

/// The data folder, and each space's entry in it.
pub mod folder {
    pub use crate::folder::*;
}

/// The WebSocket between a replica and a host.
pub mod connection {
    pub use crate::connection::*;
}

/// The hosting API, and the account's registry and carry spaces.
pub mod hosts {
    pub use crate::hosts::*;
}
