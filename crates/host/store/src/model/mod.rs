//! The data types of the store's API. They know nothing about SQL.

mod audit;
mod backup;
mod clock;
mod cluster;
mod control;
mod decision;
mod deferral;
mod file;
mod lease;
mod ledger;
mod mailbox;
mod notification;
mod payer;
mod rate_limit;
mod recipient;
mod record;
mod recovery;
mod reference;
mod scrub;
mod search;
mod shared_space_limit;
mod size;
mod space;
mod subscription;
mod support;
mod vacuum;
mod wallet;

pub use audit::{AUDIT_RETENTION_SECONDS, AuditEntry, AuditedCall, CallOutcome};
pub use backup::{
    BackedUpSpace, BackupLag, FlushBacklog, PendingMetadata, SegmentKey, SegmentReplacement,
    SegmentRow, SpacesToRestore, StoreWriter,
};
pub use billing::usage::Usage;
pub use clock::ClockState;
pub use cluster::{
    BucketHealth, ClusterSnapshot, LeaseStatus, ProcessReport, Rank, ServerIdentity, WorkerInfo,
    WorkerLoad, WorkerStatus,
};
pub use control::{ChangeKind, FlushStatus, PauseState, Scope, SpaceChange};
pub use decision::{
    Decision, DecisionContent, DecisionKey, Erasure, Operator, Remains, Role, SignUps,
    SuspensionTarget,
};
pub use deferral::{DeferredPart, DeferredSpace, FailedObject};
pub use file::{DroppedFile, FetchingSpace, FileUpload, KeptFile, StoredFile};
pub use lease::{AcquireOutcome, Holder, LeaderLease, Lease, Shard};
pub use ledger::{LedgerPosition, ListedBalance, ListedEntry};
pub use mailbox::{MailboxUsage, NewMail};
pub use notification::{Listener, Topic};
pub use payer::{AvailableStorage, PayerLoad, Resource, SpacePayer, StorageRequest};
pub use rate_limit::RateLimit;
pub use recipient::{Enrollment, ListedRecipient, RecipientLimits, RecipientRow};
pub use record::{
    BACKSTOP_PROGRESS, BackupFilter, BackupKind, BackupState, PendingBackup, RecordKey, RecordKind,
    RecordRow, RecordScrub, RecordState,
};
pub use recovery::{
    CheckpointTurn, IntegrityCheck, InvalidatedPage, RollbackDetector, SpaceRecoveryState,
    Watermark,
};
pub use reference::{
    ChangedPass, HostingState, PassTarget, RetainingSubscription, SpaceReferences,
    referencing_subscription,
};
pub use scrub::{
    CollectionRow, KeptSpace, QuarantineCursor, RECORD_SCRUB_PROGRESS, ScrubEnd, ScrubSchedule,
    ScrubStatus, SpaceListing,
};
pub use search::{SubscriptionMatch, SubscriptionSearch, SubscriptionWithNotice};
pub use shared_space_limit::{SharedSpaceStatus, UserAction, UserEvent};
pub use size::{DatabaseSize, PartitionSize};
pub use space::{
    Backlog, Bounded, CarrySpaceState, HostedSpace, NewSpace, PendingDeletion, PolicyLookup,
    ReadPolicy, SMALL_CONSTITUTION_BYTES, SpaceBatch, SpaceCounters, SpaceStatus, SpaceSummary,
    Totals,
};
pub use subscription::{AcceptedRequest, DueReview, Milestone, SubscriptionChange, WriteOutcome};
pub use support::{
    ErasurePlan, KeepReason, PlannedSpace, SpaceCondition, SpaceFacts, StalledSpace,
};
pub use vacuum::{OldestSnapshot, TransactionAges};
pub use wallet::{
    ChainRead, CloseInvoice, Rescan, ScanCursor, ScanFailure, SkippedBlocks, WalletCategory,
    WalletContent, WalletKey, WalletRecord,
};

pub(crate) use decision::{ErasedRecipient, ErasedSpace, ErasedSubscription};
pub(crate) use mailbox::MailUsage;
pub(crate) use notification::Notifier;
pub(crate) use recovery::CounterRow;
