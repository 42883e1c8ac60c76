//! Exchanges records and file contents with the hosts and the mirrors. [`sync`] runs a complete
//! sync. Other commands use its steps.

mod download;
mod eviction;
mod exchange;
mod handover;
mod hosts;
mod mirrors;
mod recovery;
mod syncer;
mod uploads;

pub(crate) use download::{
    complete_checkout, download_and_write, download_available, missing_contents, require_contents,
    update_to_head,
};
pub(crate) use eviction::{KeepReason, evict_excluded};
pub(crate) use exchange::{admission, exchange_records};
pub(crate) use handover::{Departure, hand_over_directory, hand_over_space};
pub(crate) use hosts::Hosts;
pub(crate) use mirrors::{
    add_mirror, has_connected_mirror, mirror_problems, register_mirror, remove_mirror,
    supply_mirrors, use_mirror,
};
pub(crate) use recovery::{describe_withdrawn, is_key_forked, recover_withdrawn};
pub(crate) use syncer::{SyncOptions, sync};
pub(crate) use uploads::{
    ExchangeOutcome, Repair, check_hosts, dispensable_packs, repack, supply_added_host,
};
