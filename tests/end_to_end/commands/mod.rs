//! The operator's commands.

mod admin;
mod conventions;
mod development_build;
mod doctor;
mod explain;
mod export_import;
mod load;
mod member_crashes;
mod member_host_faults;
mod member_input;
mod member_watch;
mod operator;
mod power_cuts;
mod support;
mod verify;
