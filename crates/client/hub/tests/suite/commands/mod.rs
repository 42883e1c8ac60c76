//! The commands, run as the real binary on working directories that share a data folder and have no
//! host.

mod aliases;
mod basics;
mod conflicts;
mod damage;
mod dates;
mod exclusions;
mod file_systems;
mod fixture;
mod gitignore;
mod global_excludes;
mod held_files;
mod ignore_rules;
mod joining;
mod labels;
mod links;
mod merges;
mod moves;
mod omissions;
#[cfg(target_os = "linux")]
mod open_files;
mod ownership;
mod permissions;
mod privacy;
#[cfg(target_os = "linux")]
mod programs;
#[cfg(target_os = "linux")]
mod progress;
#[cfg(target_os = "linux")]
mod random_editors;
mod random_privacy;
mod removals;
mod siblings;
#[cfg(target_os = "linux")]
mod skipped_paths;
mod status;
mod times;
mod undo;
mod unignore;
mod untracking;
mod unusable_rules;
mod watch;
