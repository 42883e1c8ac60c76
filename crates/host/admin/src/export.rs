//! Streams an account's data, or one space, as an archive that `holdfast import` reads.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufWriter};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, Query};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::{BoxError, Extension};
use backup::{ArchiveWriter, ExportGaps};
use billing::subscription::Subscription;
use billing::usage::PassState;
use control_plane::wording::FormatNumber;
use futures::{StreamExt, stream};
use minca_hosting::pass::pass_key;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use serde::Deserialize;
use serde_json::{Value, json};
use store::{HostedSpace, Purpose, SpaceExport, SuspensionTarget};
use tokio::net::unix::pipe::pipe;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio_util::io::ReaderStream;
use utoipa::IntoParams;

use super::Admin;
use super::audit_writer::AuditEvent;
use super::error::AdminError;
use super::membership::Membership;
use super::spaces::parse_space;

/// Limits concurrent exports, because each holds a thread and its buffers.
static EXPORT_PERMITS: Semaphore = Semaphore::const_new(4);

/// How long an export waits for its turn. A paused export keeps its permit.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(30);

const TOO_MANY_EXPORTS: &str = "too many exports are running or paused: try again when one has \
    ended. The audit log shows who started them";

const CHUNK_BYTES: usize = 64 << 10;

const RESTORING: &str = "one of the spaces is being restored: try again when that has finished";

#[derive(Clone, Copy, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ExportQuery {
    /// Finish the archive even if versions or files are damaged or missing. Its `host/account.json`
    /// counts them.
    #[serde(default)]
    allow_incomplete: bool,
}

/// Streams a tar archive of a customer's spaces and ledgers, with one key's reminder addresses. `id`
/// is as for an erasure. The response is aborted if the export fails or is incomplete, and the
/// audit log has the cause.
#[utoipa::path(
    post,
    path = "/admin/subscriptions/{id}/export",
    params(ExportQuery),
    responses((status = OK, body = String, content_type = "application/x-tar"), AdminError)
)]
pub(super) async fn export_account(
    Extension(admin): Extension<Arc<Admin>>,
    Path(id): Path<String>,
    Query(query): Query<ExportQuery>,
) -> Result<Response, AdminError> {
    admin.store.permit(Purpose::ReportAccount).await??;
    let id = admin.resolve_customer(&id).await?;
    let (spaces, description) = admin.describe_account(&id).await?;
    let event = AuditEvent::new("export").target(id);
    stream_archive(admin, event, "account", spaces, description, query).await
}

/// Streams a tar archive of one space, which the console offers before a takedown erases the space.
pub(super) async fn export_space(
    Extension(admin): Extension<Arc<Admin>>,
    Path(space): Path<String>,
    Query(query): Query<ExportQuery>,
) -> Result<Response, AdminError> {
    let space = parse_space(&space)?;
    admin.store.permit(Purpose::UseSpace(space)).await??;
    let status = admin.store.space_status(&space).await?;
    let status =
        status.ok_or_else(|| AdminError::not_found("this host has no data of the space"))?;
    if status.needs_restore {
        let message = "the space is being restored: try again when that has finished";
        return Err(AdminError::unavailable(message));
    }
    let event = AuditEvent::new("export space").target(space);
    let spaces = BTreeSet::from([space]);
    stream_archive(admin, event, "space", spaces, Vec::new(), query).await
}

/// Starts an export that the audit log records as `event`, and returns the response that streams
/// the archive. The file's name begins with `name`.
async fn stream_archive(
    admin: Arc<Admin>,
    event: AuditEvent,
    name: &str,
    spaces: BTreeSet<ContentId>,
    description: Vec<Value>,
    query: ExportQuery,
) -> Result<Response, AdminError> {
    let permit = tokio::time::timeout(PERMIT_TIMEOUT, EXPORT_PERMITS.acquire()).await;
    let permit = permit.map_err(|_| AdminError::unavailable(TOO_MANY_EXPORTS))?;

    let (sender, receiver) = pipe().map_err(AdminError::unavailable)?;
    let out = File::from(sender.into_blocking_fd().map_err(AdminError::unavailable)?);
    let disposition = format!(
        "attachment; filename=\"{name}-{}.tar\"",
        (admin.clock)().date()
    );

    let caller = Arc::clone(&admin);
    let auditor = Arc::clone(&admin);
    let incomplete = event.clone().operation("export incomplete");
    let (finished, is_finished) = oneshot::channel();
    let export = async move {
        let _permit = permit;
        // Write the archive on a blocking thread, because writes to the pipe block while the client
        // is not reading.
        let write = move || {
            Handle::current().block_on(caller.write_archive(out, spaces, description, query))
        };
        let written = tokio::task::spawn_blocking(write).await;
        let gaps = written
            .map_err(AdminError::unavailable)?
            .map_err(AdminError::unavailable)?;

        if !gaps.is_complete() {
            if !query.allow_incomplete {
                let message = format!("the export is incomplete: {gaps}");
                return Err(AdminError::unavailable(message));
            }
            auditor
                .audited(incomplete.detail(gaps), async { Ok(()) })
                .await?;
        }
        // Sending fails only if the client has disconnected.
        let _ = finished.send(());
        Ok(())
    };

    let task = tokio::spawn(async move { admin.audited(event, export).await });
    // End the stream with an error if the export failed. That aborts the response, so a client
    // cannot mistake a partial archive for a complete one.
    let outcome = stream::once(async {
        // Wait for the task, so that the audit log has the outcome before the response ends.
        let _ = task.await;
        is_finished.await
    });
    let outcome = outcome.filter_map(async |outcome| {
        let error = io::Error::other("the export failed; see the audit log");
        outcome.is_err().then_some(Err(error))
    });
    let body = ReaderStream::with_capacity(receiver, CHUNK_BYTES).chain(outcome);

    let headers = [
        (header::CONTENT_TYPE, "application/x-tar"),
        (header::CONTENT_DISPOSITION, &disposition),
        (header::CACHE_CONTROL, "no-store"),
    ];
    Ok((headers, Body::from_stream(body)).into_response())
}

/// The stored spaces of one subscription, divided by whether the subscriber may read them.
#[derive(Default)]
struct SpaceSelection {
    readable: Vec<ContentId>,
    /// The ids of the private spaces that the subscriber is not known to have access to.
    unreadable: Vec<String>,
}

impl Admin {
    /// Returns the spaces to export, and a JSON description of each key of the customer of `id`. A
    /// description lists the spaces that are left out because the subscriber cannot read them.
    async fn describe_account(
        &self,
        id: &SubscriptionId,
    ) -> Result<(BTreeSet<ContentId>, Vec<Value>), AdminError> {
        let keys = self.keys_of(id).await?;
        for key in &keys {
            self.store.permit(Purpose::UseSubscription(*key)).await??;
        }
        let subscription = self.require_subscription(id).await?;
        let selection = self.select_spaces(&subscription).await?;

        let mut descriptions = Vec::new();
        for key in &keys {
            // The holder of one key never learns the addresses of another.
            let mut addresses = None;
            if key == id {
                addresses = Some(self.service()?.addresses_of(key).await?);
            }
            descriptions.push(json!({
                "details": self.details(key).await?,
                "ledger": self.statement(key, None, usize::MAX).await?,
                "reminder_addresses": addresses,
                "unreadable_spaces": selection.unreadable,
            }));
        }
        Ok((selection.readable.into_iter().collect(), descriptions))
    }

    /// Divides a subscription's spaces by whether the subscriber could read them through sync.
    /// Leaves out the spaces that are taken down, or that the subscription has never hosted.
    async fn select_spaces(
        &self,
        subscription: &Subscription,
    ) -> Result<SpaceSelection, AdminError> {
        let mut selection = SpaceSelection::default();
        let Some(referrer) = subscription.referrer_id() else {
            return Ok(selection);
        };

        // The other spaces are known only from this one's passes.
        if self.store.needs_restore(&referrer).await? {
            return Err(AdminError::unavailable(RESTORING));
        }
        let usage = self.store.usage(&referrer).await?;
        let mut read_keys: BTreeMap<String, String> = self
            .store
            .reader_keys(&referrer)
            .await?
            .into_iter()
            .collect();

        let mut candidates = Vec::new();
        for passed in &usage.passed {
            if passed.is_removed {
                read_keys.remove(&pass_key(&passed.space));
            }
            if passed.state != PassState::Waiting {
                candidates.push(passed.space);
            }
        }
        // Include the spaces of deleted passes. An app deletes its passes when its user stops using
        // this host, and that user may still want to export those spaces.
        candidates.extend(usage.withdrawn.iter().map(|(space, _)| *space));
        // Export the carry space only if it has or had a pass, which shows that the account uses
        // it. Otherwise it may be someone else's space that the subscriber has attached with an
        // invite.
        if !usage.passed.is_empty() || !usage.withdrawn.is_empty() {
            candidates.push(referrer);
        }

        let account = subscription.carry.as_ref().map(|carry| &carry.account);
        for space in candidates {
            self.store.permit(Purpose::UseSpace(space)).await??;
            let takedown = SuspensionTarget::Space(space);
            if self.store.is_suspended(&takedown).await? {
                continue;
            }
            let Some(status) = self.store.space_status(&space).await? else {
                continue;
            };
            if status.needs_restore {
                return Err(AdminError::unavailable(RESTORING));
            }

            let read_key = read_keys.get(&pass_key(&space));
            if self.can_read(account, read_key, &status.row).await? {
                selection.readable.push(space);
            } else {
                selection.unreadable.push(space.to_string());
            }
        }
        Ok(selection)
    }

    /// Whether a subscriber may read `space`. That is so if the space is public, if the
    /// subscriber's `read_key` is the space's current read key, or if the subscriber's `account` is
    /// a member (04 §6.3).
    async fn can_read(
        &self,
        account: Option<&Did>,
        read_key: Option<&String>,
        space: &HostedSpace,
    ) -> Result<bool, AdminError> {
        let current_key = space.read_key.map(|key| key.to_string());
        if current_key.is_none() || current_key.as_ref() == read_key {
            return Ok(true);
        }
        match self.membership(account, space).await? {
            Membership::OnlyMember | Membership::Member => Ok(true),
            Membership::NotAMember => Ok(false),
            Membership::Unknown => Err(AdminError::unavailable(format!(
                "the access history of the space {} is damaged, so its members are not known: run \
                 `holdfast verify --repair`, and export again",
                space.space
            ))),
        }
    }

    /// Writes the archive to `out`, and returns the counts of damaged or missing versions and
    /// files. If there are any and `query.allow_incomplete` is false, the archive gets no manifest,
    /// so that no import accepts it.
    async fn write_archive(
        &self,
        out: File,
        spaces: BTreeSet<ContentId>,
        subscriptions: Vec<Value>,
        query: ExportQuery,
    ) -> Result<ExportGaps, BoxError> {
        let mut archive = ArchiveWriter::new(BufWriter::new(out), (self.clock)());
        let mut summaries = Vec::new();
        let mut gaps = ExportGaps::default();

        let mut exports = Vec::with_capacity(spaces.len());
        for space in &spaces {
            exports.push(SpaceExport::start(&self.store, space).await?);
        }
        for export in &exports {
            let space = export.row().space;
            let mut writer = [0; 16];
            getrandom::fill(&mut writer)?;
            let versions = archive
                .add_space(export.row(), writer, export.versions())
                .await?;
            let bucket = self.records.bucket().for_bulk_jobs();
            let mut files = archive.add_files(&bucket, &space, writer).await?;
            archive
                .classify_missing(&self.store, &space, &mut files)
                .await?;
            let lost_segments = ExportGaps::count_lost_segments(&self.store, space).await?;
            gaps += ExportGaps::new(&versions, &files, lost_segments);

            summaries.push(json!({
                "space": space.to_string(),
                "versions": versions.versions,
                "files": files.files,
                "damaged_versions": versions.damaged,
                "damaged_files": files.corrupt,
                "missing_files": files.missing,
                "files_not_uploaded": files.not_uploaded,
                "lost_segments": lost_segments,
            }));
        }

        let account = json!({ "subscriptions": subscriptions, "spaces": summaries });
        archive.add_account(&serde_json::to_vec_pretty(&account)?)?;
        for export in &exports {
            export.check().await?;
        }
        if gaps.is_complete() || query.allow_incomplete {
            archive.finish()?;
        }
        Ok(gaps)
    }
}
