//! A working directory together with its space. The directory `.hub` holds:
//!
//! ```text
//! config              the data folder, the account and the space
//! index, base         the version that the files show
//! ignore-rules        the kept rules, the held paths, and the paths that `unignore` has included
//! emptied             what was ignored in the directories that have gone with their `.gitignore`
//! global-excludes     where git last said that the global excludes are
//! postponed           the renames that the last checkout could not do
//! restrictions        the private modes that a checkout has set, and may therefore lift
//! excluded            the directories that this device leaves out
//! labels              private checkpoints and refs
//! snapshot, summary   caches, which are rebuilt when damaged
//! missing-packs       the packs that each host lacked when it was last asked
//! mirror-status       what each mirror lacked when it was last used
//! state/              this working directory's device key, database, file cache and list of mirrors
//! adoption            the journal of an unfinished clone into existing files, or of an index repair
//! next-space          the space that an interrupted prune was switching to
//! earlier-spaces      the spaces whose history an unfinished prune has yet to delete
//! set-aside/          files that a prune, a clone or an exclusion removed from the working directory
//! replaced/           files that a checkout has replaced, in case a program still writes to them
//! markers             when each document with an office program's marker was last open
//! queue, lock, watch  lock files
//! watch-problems      what a running `watch` cannot do
//! .gitignore          hides this directory from git
//! tmp/                files being staged
//! ```

mod adoption;
mod arguments;
mod blobs;
mod caches;
mod changes;
mod checkout;
mod completeness;
mod conflict_report;
mod conflicts;
mod dates;
mod disk;
mod edits;
mod exclusions;
mod files;
mod held_files;
mod labels;
mod location;
mod lock;
mod members;
mod mirrors;
mod new_rules;
mod notices;
mod open;
mod packs;
mod private_labels;
mod problems;
mod record;
mod recorder;
mod recording;
mod removal;
mod set_aside;
mod setup;
mod sizes;
mod standing;
mod summary;
mod switch;
mod untracked;

pub(crate) use adoption::Adoption;
pub(crate) use arguments::{ArgumentError, added_paths, is_within, refuse_new};
pub(crate) use changes::Change;
pub(crate) use completeness::{describe_unreceived, needs_upgrade, unsent_report};
pub(crate) use conflict_report::ConflictReport;
pub(crate) use dates::parse_date;
pub(crate) use disk::DiskSpace;
pub(crate) use edits::{Edit, apply_edit};
pub(crate) use exclusions::Exclusions;
pub(crate) use files::{
    UnsentFile, contents_of, describe_ignored_deletions, describe_unread_rules, files_where,
    list_files, unread_ignore_files,
};
pub(crate) use labels::{
    add_checkpoint, label_names, list_refs, publish_label, resolve_version, set_ref,
};
pub(crate) use location::{AccountArgs, IfNoAccount, Location, Login, state_from_environment};
pub(crate) use lock::Lock;
pub(crate) use mirrors::{MirrorReport, is_connected};
pub(crate) use new_rules::announce_new_rules;
pub(crate) use notices::{Listener, Notices};
pub(crate) use open::Repository;
pub(crate) use problems::{ProblemReport, describe_outdated, suggest_removal};
pub(crate) use record::{RecordOptions, UnstablePathError};
pub(crate) use recording::{EVERYTHING_IGNORED, Recording};
pub(crate) use set_aside::{contents_by_node, describe_set_aside, has_new_files, keep_contents};
pub(crate) use standing::{MOVED, NOT_ADMITTED, REMOVED, UNFINISHED};
pub(crate) use summary::Summary;
pub(crate) use switch::{
    begin_switch, earlier_spaces, forget_earlier_spaces, has_unfinished_prune,
};
pub(crate) use untracked::Untracked;
