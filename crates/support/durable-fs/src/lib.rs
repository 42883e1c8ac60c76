//! File system operations that survive a crash, for the host and the client.
//!
//! Unless noted, a function's effect is on disk when it returns, and it fails with the operating
//! system's error.

mod directory;
mod file;
mod folder;
mod git;
mod lock;
mod room;
mod scratch;
mod sync;

pub use directory::{Directory, Entry, EntryKind};
pub use file::{ignore_not_found, rename_durably, write_atomic, write_private};
pub use folder::{create_folder, create_folder_if_missing, sync_parent};
pub use git::{hide_file_from_git, hide_folder_from_git};
pub use lock::FileLock;
pub use room::{room_beyond_percent, room_for_backups, room_for_data};
pub use scratch::{discard_range, evict_page_cache, is_in_memory};
pub use sync::{SyncBatch, sync_contents, sync_file, sync_file_system};
