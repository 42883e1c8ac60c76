//! A Minca client library. The `client-cli` crate has its command line.
//!
//! Start with [`Member`], one device of an account, and [`replica::Replica`], its copy of a space.
//! Each module depends only on those above it:
//!
//! | Module | Purpose |
//! | --- | --- |
//! | [`identity`] | Accounts, devices and random bytes |
//! | [`space`] | A space's constitution and keys, body encryption and version signing |
//! | [`storage`] | Versions, files and the sealed registry on disk |
//! | [`sync`] | The sync state machine and its gatekeeper |
//! | [`replica`] | Reading and writing records, access changes and key management |
//! | [`folder`] | The data folder with an account and its spaces, and the device's state |
//! | [`client`] | The WebSocket connection between a replica and a host |
//! | [`hosts`] | Subscriptions to hosts |
//! | [`api`] | [`Member`]: subscribing, syncing, inviting, joining, leaving and recovery |

pub mod api;
pub mod client;
pub mod folder;
pub mod hosts;
pub mod identity;
pub mod replica;
pub mod space;
pub mod storage;
pub mod sync;

pub use api::{Member, MemberError, PausedWatch, Watch, WatchEvent};
