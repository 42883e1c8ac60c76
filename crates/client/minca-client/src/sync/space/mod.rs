//! Syncs one of the user's spaces with its hosts and mirrors.
//!
//! `steps` decides what a sync does. `single` runs those steps for a call, and the background task
//! runs them without end. `reducer` reads and uploads for a change that takes access away.

mod delivery;
mod download_visits;
mod downloads;
mod gaps;
mod maintenance;
mod mirror_check;
mod reducer;
mod replication;
mod requests;
mod single;
mod steps;
mod uploads;

pub(crate) use delivery::{DeliveryStatus, FileScope};
pub(crate) use downloads::{explain_failure, needs_download};
pub(crate) use gaps::{GapMonitor, report_gaps};
pub(crate) use maintenance::{find_invite, maintain};
pub(crate) use mirror_check::MirrorCheck;
pub use reducer::{KeptKey, ReduceOptions, Reduced};
pub(crate) use reducer::{Reducer, is_former_member};
pub(crate) use requests::{FileRequest, PendingTransfer, Reply};
pub(crate) use single::{SingleSync, SyncRequest};
pub(crate) use steps::SpaceSync;
