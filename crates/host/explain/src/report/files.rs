//! Reports a space's stored and pending files, with the reason each file is still pending.

use std::fmt;

use minca_record::content_id::ContentId;
use minca_record::files::FileRef;
use rows::{FILE_PART_BYTES, IngestMode, PendingFiles};

/// The database's view of a space's files.
pub struct SpaceFiles {
    /// The pending files, most recently wanted first, and the bytes already stored.
    pub to_fetch: PendingFiles,
    /// Versions that do not stand, so their files are not fetched.
    pub embargoed: Vec<ContentId>,
    /// The space's ingest mode.
    pub ingest_mode: IngestMode,
    /// The remaining quota of the space's subscriptions in bytes. `None` if unlimited.
    pub remaining_quota: Option<u64>,
}

/// The state of a space's files on a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileFacts {
    /// Bytes of stored files, including their chunk lists.
    pub bytes: u64,
    /// Files that versions name but the host lacks, most recently wanted first.
    pub pending: Vec<PendingFile>,
    /// Whether `pending` was truncated.
    pub is_pending_truncated: bool,
    /// Versions that do not stand, so their files are not fetched.
    pub embargoed: Vec<ContentId>,
    /// Whether `embargoed` was truncated.
    pub is_embargoed_truncated: bool,
    /// The time of the report, in Unix seconds.
    pub now: u64,
}

/// A file that the host has not fetched yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingFile {
    /// The file's id and declared size.
    pub file_ref: FileRef,
    /// When the file became pending, in Unix seconds.
    pub since: u64,
    /// The number of parts already in the bucket.
    pub parts: u64,
    /// The reason why the file is pending.
    pub reason: PendingReason,
}

/// Why a file has not been fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingReason {
    /// Every subscription that references the space has used up its quota.
    QuotaReached,
    /// The space is hosted only as a carry space.
    CarrySpaceOnly,
    /// The file would exceed the per-space limit on file bytes.
    FileLimit {
        /// The limit in bytes.
        max_bytes: u64,
    },
    /// The file is larger than the remaining quota of the space's subscriptions.
    ExceedsQuota {
        /// The remaining quota in bytes.
        remaining: u64,
    },
    /// No device has sent the file, or the upload to the bucket failed. The database does not
    /// record which.
    NotReceived,
    /// Some parts have not been received or uploaded.
    Incomplete {
        /// The number of parts in the bucket.
        stored: u64,
        /// The total number of parts.
        total: u64,
    },
}

/// Failed uploads are recorded only in the host's log.
const BUCKET_HINT: &str = ", or for the bucket if the log shows failed uploads";

impl FileFacts {
    /// Builds the report, listing at most `max_listed` pending files and embargoed versions each.
    /// `max_bytes` is the per-space limit on file bytes.
    pub fn new(
        state: SpaceFiles,
        max_listed: usize,
        max_bytes: Option<u64>,
        now: u64,
    ) -> FileFacts {
        let files = state.to_fetch;
        let mode = state.ingest_mode;
        let mut embargoed = state.embargoed;
        let bytes = files.stored_bytes;
        let is_pending_truncated = files.files.len() > max_listed;
        let is_embargoed_truncated = embargoed.len() > max_listed;
        embargoed.truncate(max_listed);

        let pending = files.files.into_iter().take(max_listed).map(|file| {
            let parts = file.stored_parts.len() as u64;
            let total = file.file_ref.size.div_ceil(FILE_PART_BYTES);
            let is_over =
                |max_bytes: &u64| bytes.saturating_add(file.remaining_bytes()) > *max_bytes;
            let remaining = state
                .remaining_quota
                .filter(|remaining| file.remaining_bytes() > *remaining);
            let reason = match (mode, max_bytes.filter(is_over), parts) {
                (IngestMode::SystemOnly, ..) => PendingReason::CarrySpaceOnly,
                (_, Some(max_bytes), _) => PendingReason::FileLimit { max_bytes },
                (_, None, 0) if remaining == Some(0) => PendingReason::QuotaReached,
                (_, None, 0) if let Some(remaining) = remaining => {
                    PendingReason::ExceedsQuota { remaining }
                }
                (_, None, 0) => PendingReason::NotReceived,
                (_, None, stored) => PendingReason::Incomplete { stored, total },
            };
            PendingFile {
                file_ref: file.file_ref,
                since: file.wanted_since,
                parts,
                reason,
            }
        });

        FileFacts {
            bytes,
            pending: pending.collect(),
            is_pending_truncated,
            embargoed,
            is_embargoed_truncated,
            now,
        }
    }
}

impl PendingFile {
    /// Formats how long the file has been pending, such as "for 5 min".
    pub fn format_age(&self, now: u64) -> String {
        let seconds = now.saturating_sub(self.since);
        match seconds {
            0..120 => format!("for {seconds} s"),
            120..7_200 => format!("for {} min", seconds / 60),
            7_200..172_800 => format!("for {} hours", seconds / 3_600),
            _ => format!("for {} days", seconds / 86_400),
        }
    }
}

impl PendingReason {
    /// The reason code used in JSON output.
    pub fn as_str(&self) -> &'static str {
        match self {
            PendingReason::QuotaReached => "quota-reached",
            PendingReason::CarrySpaceOnly => "carry-space-only",
            PendingReason::FileLimit { .. } => "file-limit",
            PendingReason::ExceedsQuota { .. } => "exceeds-quota",
            PendingReason::NotReceived => "not-received",
            PendingReason::Incomplete { .. } => "incomplete",
        }
    }
}

impl fmt::Display for PendingReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PendingReason::QuotaReached => write!(
                f,
                "blocked: the space's subscriptions have used up their quotas"
            ),
            PendingReason::CarrySpaceOnly => write!(
                f,
                "blocked: the space is hosted only as a carry space, which stores only `sys.*` \
                 versions"
            ),
            PendingReason::FileLimit { max_bytes } => write!(
                f,
                "blocked: the space is limited to {max_bytes} bytes of files \
                 (`files.quota-per-space`)"
            ),
            PendingReason::ExceedsQuota { remaining } => write!(
                f,
                "blocked: the file exceeds the remaining quota of {remaining} bytes"
            ),
            PendingReason::NotReceived => {
                write!(f, "waiting for a device that has it{BUCKET_HINT}")
            }
            PendingReason::Incomplete { stored, total } => write!(
                f,
                "{stored} of {total} parts stored; waiting for a device that has the \
                 rest{BUCKET_HINT}"
            ),
        }
    }
}
