//! The command line.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use client_cli::member::parse_lifetime;

use crate::repository::AccountArgs;

/// What `--version` prints after the program's name.
const VERSION: &str = if cfg!(debug_assertions) {
    concat!(env!("CARGO_PKG_VERSION"), " (development build)")
} else {
    env!("CARGO_PKG_VERSION")
};

/// End-to-end encrypted, versioned folder sync.
#[derive(Debug, Parser)]
#[command(
    name = "hub",
    version = VERSION,
    after_help = "A VERSION is `head`, a ref, `published/NAME`, a checkpoint's message, at least 4 digits of a \
                  version id, or a local date such as `yesterday`, `2026-12-30` or `2026-12-30 14:05`. A day \
                  means its end."
)]
pub struct Cli {
    /// Run as if started in this directory.
    #[arg(short = 'C', global = true, value_name = "DIR")]
    pub(super) directory: Option<PathBuf>,
    /// Print the result as one JSON object. `watch` prints one per event.
    #[arg(long, global = true)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) account: AccountArgs,
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Start tracking a directory. Creates an account if there is none.
    Init(InitArgs),
    /// List the account's folders.
    Folders,
    /// Download a folder. A directory with other files needs --merge.
    Clone(CloneArgs),
    /// Sync, then print a link with which someone else can clone this folder.
    Invite {
        /// Allow reading only.
        #[arg(long)]
        view: bool,
        /// Print a self-contained invite that does not expire.
        #[arg(long)]
        long: bool,
        /// How long the link lasts, such as `12h` or `30d`. The default is 7 days.
        #[arg(long, value_name = "DURATION", conflicts_with = "long", value_parser = parse_lifetime)]
        expires: Option<Duration>,
    },
    /// Record changes, exchange them with the hosts and mirrors, and update the files.
    Sync(SyncArgs),
    /// Sync continuously until interrupted.
    Watch,
    /// Free the space that the history takes, by continuing the folder in a new space.
    ///
    /// The founder runs this first. Every other device then runs it to move there, with its
    /// unsynced changes.
    Prune {
        /// Do not ask before giving up the history.
        #[arg(short, long)]
        yes: bool,
    },
    /// Show unrecorded changes, conflicts, warnings and sizes.
    Status {
        /// Also list ignored paths.
        #[arg(long)]
        ignored: bool,
        /// Print long lists in full, instead of summarizing them by directory.
        #[arg(long)]
        all: bool,
    },
    /// Record the changes in the working directory, without using the network.
    Record {
        /// Also create a checkpoint with this message.
        #[arg(short, long)]
        message: Option<String>,
        /// Record the deletion of most files, or of those that a changed mount hides.
        #[arg(long)]
        confirm_deletions: bool,
    },
    /// Make the files match a version. Recording is paused until you return to head.
    Checkout {
        /// Defaults to head.
        version: Option<String>,
        /// Discard unrecorded changes to tracked files. New files are kept.
        #[arg(short, long)]
        force: bool,
    },
    /// Record changes, then create a directory.
    Mkdir { path: PathBuf },
    /// Record changes, then create an empty file unless the path exists.
    Touch { path: PathBuf },
    /// Record changes, then move or rename a file or directory.
    Mv { from: PathBuf, to: PathBuf },
    /// Record changes, then delete files or directories. Earlier versions keep them.
    ///
    /// Nothing is removed if an argument matches nothing, or if deleting it would first record a
    /// new path.
    Rm {
        /// Files, directories or quoted wildcards.
        ///
        /// `*` matches within one name, and `**/` at any depth. A wildcard matches no directory,
        /// excluded file or .hubignore.
        #[arg(value_name = "PATH", required = true)]
        paths: Vec<PathBuf>,
        /// Stop syncing the paths, keep their files on every device, and add them to .hubignore.
        #[arg(long)]
        cached: bool,
    },
    /// Record edits, then remove directories from this device only, and stop downloading them.
    ///
    /// The folder and the other devices keep them. Ignored files stay. A directory with new files
    /// is refused: sync them first, or keep them private with .hubignore.
    Exclude {
        #[arg(value_name = "DIR", required = true)]
        directories: Vec<PathBuf>,
    },
    /// Download excluded directories again.
    ///
    /// For a directory inside an excluded one, the other directories there stay excluded. The files
    /// of its parents are downloaded too, and so are directories that are added to those later.
    Include {
        /// Excluded directories, directories inside them, or directories that contain some.
        #[arg(value_name = "DIR", required = true)]
        directories: Vec<PathBuf>,
    },
    /// Sync ignored paths from this device, or end ignore rules that no file has any more.
    ///
    /// A path is included by itself, even below an ignored directory. A rule that another account
    /// has removed stays in force until you end it here. A rule or a wildcard also releases the held
    /// paths that it matches. `hub status` lists what waits.
    Unignore {
        /// Paths, or rules as `hub status` prints them.
        #[arg(value_name = "PATH|RULE", required_unless_present = "all")]
        names: Vec<String>,
        /// Take the arguments for rules, even if files have those names.
        #[arg(long, conflicts_with = "all")]
        rule: bool,
        /// End all rules that no file has any more, and release all held paths.
        #[arg(long, conflicts_with = "names")]
        all: bool,
    },
    /// Bring back deleted files or an earlier version, and record the result. Newer files are kept.
    Restore(RestoreArgs),
    /// Show the changed lines: unrecorded ones, those since a version, or those between two
    /// versions.
    Diff {
        /// Up to two versions, and then paths to which the output is limited.
        #[arg(value_name = "VERSION|PATH")]
        arguments: Vec<String>,
        /// Paths that could be mistaken for versions.
        #[arg(last = true)]
        paths: Vec<PathBuf>,
    },
    /// Record changes, then resolve any conflicts of a path by keeping it as it is.
    Resolve { path: PathBuf },
    /// List the paths of a version.
    Ls {
        /// Defaults to the version that is checked out.
        version: Option<String>,
    },
    /// Print recorded content.
    Cat(CatArgs),
    /// List the recorded versions, newest first, with their authors and paths.
    Log {
        /// Only those that changed this file or directory.
        path: Option<PathBuf>,
    },
    /// Show a version and the changes that led to it.
    Show { version: String },
    /// Record changes, and create a private checkpoint of the result.
    Commit {
        #[arg(short, long)]
        message: String,
    },
    /// Share a checkpoint or a ref with the other members. This cannot be undone.
    Publish {
        #[arg(value_name = "CHECKPOINT|REF")]
        name: String,
    },
    /// List refs, or show, move or delete one. Published refs only move forward.
    Ref(RefArgs),
    /// List records that were rejected or withdrawn, and other warnings.
    Warnings,
    /// Give this working directory a new device key, for example after copying it.
    Reid {
        /// Also restore this device's withdrawn records.
        #[arg(long)]
        rescue: bool,
        /// Only report what would be done.
        #[arg(long)]
        dry_run: bool,
    },
    /// Manage the account: its members, keys, hosts and recovery. See `hub member --help`.
    #[command(disable_help_flag = true)]
    Member {
        // `hub member` parses these arguments with its own parser, because some of its flags have
        // the same names as hub's global flags.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<OsString>,
    },
    /// Print the completion script for a shell.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Write the man pages to a folder.
    Manpages {
        /// The folder, which is created if it is missing.
        #[arg(value_name = "FOLDER")]
        to: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// Defaults to the current directory.
    pub(super) dir: Option<PathBuf>,
    /// Subscribe to this host, such as `https://host.example`.
    #[arg(long, value_name = "URL")]
    pub(super) host: Option<String>,
    /// Sync through this directory, for example on a USB drive. It gets only encrypted data.
    #[arg(long, value_name = "DIR")]
    pub(super) mirror: Option<PathBuf>,
    /// The folder's name in `hub folders`. Defaults to that of the directory.
    #[arg(long)]
    pub(super) name: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct CloneArgs {
    /// An invite from `hub invite`, or a name or an id from `hub folders`.
    #[arg(value_name = "INVITE|NAME|SPACE_ID", allow_hyphen_values = true)]
    pub(super) source: String,
    /// Defaults to the current directory, if that is empty.
    pub(super) dir: Option<PathBuf>,
    /// Add the files that are already in the directory to the folder, which shares them with all
    /// its members.
    #[arg(long)]
    pub(super) merge: bool,
    /// Get the folder from this directory, for example on a USB drive, and keep syncing through it.
    #[arg(long, value_name = "DIR")]
    pub(super) mirror: Option<PathBuf>,
    /// Leave out this directory, given by its path from the top of the folder. Can be repeated.
    #[arg(long, value_name = "DIR")]
    pub(super) exclude: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub(super) struct SyncArgs {
    /// First subscribe to this host, and store the current files there.
    #[arg(long, value_name = "URL")]
    pub(super) host: Option<String>,
    /// From now on, also sync through this directory, for example on a USB drive.
    #[arg(long, value_name = "DIR")]
    pub(super) mirror: Option<PathBuf>,
    /// Give up on a host that makes no progress for this long.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = units::seconds(1..=units::DAY))]
    pub(super) timeout: Duration,
    /// Record the deletion of most files, or of those that a changed mount hides.
    #[arg(long)]
    pub(super) confirm_deletions: bool,
    /// Store the current files again that a host or a mirror lacks. The new copies count
    /// towards the quota for good.
    #[arg(long)]
    pub(super) repair: bool,
}

#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    /// Files, directories or quoted wildcards. Defaults to the whole folder.
    #[arg(value_name = "PATH")]
    pub(super) paths: Vec<PathBuf>,
    /// The version or date to return to, such as `yesterday`. Without this, only the latest
    /// deletion is undone.
    #[arg(long, value_name = "VERSION")]
    pub(super) at: Option<String>,
    /// Undo the earlier deletions too.
    #[arg(long, conflicts_with = "at")]
    pub(super) all: bool,
}

#[derive(Debug, Args)]
pub(super) struct CatArgs {
    #[arg(required_unless_present = "blob")]
    pub(super) path: Option<PathBuf>,
    /// A version or a date. Defaults to the version that is checked out.
    #[arg(long, value_name = "VERSION")]
    pub(super) at: Option<String>,
    /// Print the content with this id, as shown by `status`, `show` or `ls --json`.
    #[arg(long, value_name = "ID", conflicts_with_all = ["path", "at"])]
    pub(super) blob: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct RefArgs {
    /// A private ref, or `published/NAME`.
    pub(super) name: Option<String>,
    pub(super) version: Option<String>,
    /// Delete the ref.
    #[arg(short, long, requires = "name", conflicts_with = "version")]
    pub(super) delete: bool,
}
