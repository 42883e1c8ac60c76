//! Exchanges records and file contents with the hosts and the mirrors. [`Syncer`] runs a complete sync. Other
//! commands use its steps.

mod download;
mod exchange;
mod handover;
mod hosts;
mod mirrors;
mod options;
mod recovery;
mod syncer;
mod uploads;

pub(crate) use download::{Fetcher, download_from_all_hosts};
pub(crate) use exchange::{admission, exchange_records, has_own_host};
pub(crate) use handover::{Handover, hand_over_directory, hand_over_space};
pub(crate) use mirrors::{
    add_mirror, has_connected_mirror, mirror_problems, remove_mirror, supply_mirrors, use_mirror,
};
pub(crate) use options::{Repair, SyncOptions};
pub(crate) use recovery::{is_key_forked, recover_withdrawn, replace_device_key};
pub(crate) use syncer::Syncer;
pub(crate) use uploads::{ExchangeOutcome, Uploads};
