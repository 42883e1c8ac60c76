//! Tests of the `holdfast member` commands against fake hosts.

mod access;
mod access_warnings;
mod basic;
mod files;
mod host_recovery;
mod hosts;
mod lost_edits;
mod moves;
mod own_copy;
mod partial_hosts;
mod reductions;
mod registry;
