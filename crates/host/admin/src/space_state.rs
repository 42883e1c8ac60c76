//! The routes that report what state a space is in and why, and that list the stalled spaces.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::Path;
use axum::{Extension, Json};
use billing::policy::Policy;
use billing::subscription::Reference;
use control_plane::wording::FormatNumber;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::{
    DecisionKey, SharedSpaceStatus, SpaceFacts, SpaceReferences, StalledSpace, SuspensionTarget,
    referencing_subscription,
};
use utoipa::ToSchema;

use super::diagnosis::describe_outages;
use super::error::AdminError;
use super::spaces::parse_space;
use super::{Admin, ClusterView, PAGE_SIZE, QuotaState, SuspendedView};
use crate::explanation::{ExplainError, StoredSpace};

/// The maximum number of subscribers that a [`SpaceView`] lists. The list is limited because
/// describing each subscriber takes several queries.
const LISTED_SUBSCRIBERS: usize = 50;

/// The size, in bytes, of the largest access history that the API replays to explain a space.
/// Replaying a larger history would take too much memory and time from a process that also serves
/// clients.
const MAX_EXPLAINED_BYTES: u64 = 2 << 20;

/// The reason that a hosted space without any problem shows.
const SYNCING: &str = "Devices can connect and sync.";

/// A space's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SpaceView {
    /// The space's id.
    pub space: String,
    /// `hosted`, `stalled`, `restoring`, `taken down`, `being deleted` or `not hosted`.
    pub state: String,
    /// The reason for that state, as a sentence.
    pub reason: String,
    /// The outages, limits and missing versions that can keep the space from syncing, as sentences.
    pub warnings: Vec<String>,
    /// Whether the space is hosted.
    pub is_hosted: bool,
    /// Whether the operator added it with `carry add`.
    pub added_by_operator: bool,
    /// The number of subscriptions that reference it.
    pub subscribers: u64,
    /// Up to 50 of those subscriptions.
    pub references: Vec<ReferenceView>,
    /// Whether the operator suspended it or took it down.
    pub is_suspended: bool,
    /// That decision.
    pub suspension: Option<SuspendedView>,
    /// When its data may be deleted unless it is hosted again, in seconds since 1970. Null if no
    /// deletion is scheduled.
    pub delete_at: Option<u64>,
    /// Its stored data. Null if the host has none.
    pub data: Option<SpaceDataView>,
    /// Its position relative to the shared-space limit. Null if the host has no free tier.
    pub shared_space_limit: Option<SharedSpaceView>,
}

/// A space's stored data. Times are in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SpaceDataView {
    /// `public` or `private`.
    pub visibility: String,
    /// The number of stored versions.
    pub versions: u64,
    /// The size of its versions and files, in bytes.
    pub bytes: u64,
    /// The number of versions that wait for a dependency. They are not acknowledged.
    pub waiting_versions: u64,
    /// When a device last added a version. Null if none has since the space was last restored.
    pub written_at: Option<u64>,
    /// When a device last connected, to within a minute. Null under the same condition.
    pub connected_at: Option<u64>,
    /// The state of its backup, in words.
    pub backup: String,
}

/// A space's usage over the free tier's window, and its notice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SharedSpaceView {
    /// Distinct members that wrote.
    pub writers: u64,
    /// Distinct sessions that connected.
    pub readers: u64,
    /// The size of its versions and files, in bytes.
    pub bytes: u64,
    /// The limits that it exceeds: `writers`, `bytes` or both. Empty if it is under the limit.
    pub reasons: Vec<String>,
    /// When accounts' passes stop, or stopped, hosting it, in seconds since 1970. Null if it is
    /// under the limit.
    pub until: Option<u64>,
    /// Whether accounts' passes no longer host it.
    pub is_stopped: bool,
}

impl From<SharedSpaceStatus> for SharedSpaceView {
    fn from(status: SharedSpaceStatus) -> SharedSpaceView {
        let over = status.limit.and_then(|limit| limit.report(status.space));
        let reasons = over.iter().flat_map(|over| over.reasons.names());
        SharedSpaceView {
            writers: status.activity.writers,
            readers: status.activity.readers,
            bytes: status.activity.bytes,
            reasons: reasons.map(str::to_owned).collect(),
            until: over.map(|over| over.until),
            is_stopped: status.limit.is_some_and(|limit| limit.is_stopped()),
        }
    }
}

/// A subscription's reference to a space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReferenceView {
    /// The subscription id: a DID, or `space:<id>` for a space's own subscription.
    pub subscription: String,
    /// True for the subscription's carry space, false for a space named by a pass.
    pub is_carry_space: bool,
    /// Whether the space is waiting for quota or withheld.
    pub is_waiting_for_quota: bool,
    /// Why this subscription does not host the space. Null if nothing keeps it from doing so.
    pub obstacle: Option<String>,
}

/// A hosted space in which members' versions wait for a dependency.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StalledView {
    /// The space's id.
    pub space: String,
    /// The number of waiting versions.
    pub waiting_versions: u64,
    /// When the oldest of them arrived, in seconds since 1970.
    pub since: u64,
    /// `missing`, or `refused` if the host refused a version that they depend on.
    pub dependency: String,
}

/// Explains whether and why a space is hosted, and what keeps it from syncing.
#[utoipa::path(
    get,
    path = "/admin/spaces/{space}",
    responses((status = OK, body = SpaceView), AdminError)
)]
pub(super) async fn get_space(
    Extension(admin): Extension<Arc<Admin>>,
    Path(space): Path<String>,
) -> Result<Json<SpaceView>, AdminError> {
    admin.space(parse_space(&space)?).await.map(Json)
}

/// Returns what `holdfast explain` prints about a hosted space: its members, refused access changes
/// and pending files.
#[utoipa::path(
    get,
    path = "/admin/spaces/{space}/explanation",
    responses((status = OK, body = String, content_type = "text/plain; charset=utf-8"), AdminError)
)]
pub(super) async fn explain_space(
    Extension(admin): Extension<Arc<Admin>>,
    Path(space): Path<String>,
) -> Result<String, AdminError> {
    admin
        .explain(parse_space(&space)?, MAX_EXPLAINED_BYTES)
        .await
}

/// Lists up to 500 stalled spaces, beginning with the one that has waited longest.
#[utoipa::path(get, path = "/admin/stalled", responses((status = OK, body = Vec<StalledView>), AdminError))]
pub(super) async fn list_stalled(
    Extension(admin): Extension<Arc<Admin>>,
) -> Result<Json<Vec<StalledView>>, AdminError> {
    let view = |stalled: StalledSpace| StalledView {
        space: stalled.space.to_string(),
        waiting_versions: stalled.versions,
        since: stalled.since,
        dependency: if stalled.is_behind_refusal {
            "refused"
        } else {
            "missing"
        }
        .to_owned(),
    };
    let stalled = admin.store.stalled_spaces(PAGE_SIZE).await?;
    Ok(Json(stalled.into_iter().map(view).collect()))
}

impl Admin {
    pub(super) async fn space(&self, id: ContentId) -> Result<SpaceView, AdminError> {
        let found = self.store.references(&id).await?;
        let mut found =
            found.ok_or_else(|| AdminError::not_found("this host has no record of the space"))?;

        let mut limit = None;
        let mut references = Vec::new();
        if let Some(service) = &self.service {
            limit = service.shared_space_status(id).await?;
            let notice = service.notices().offline_notice(&id).await?;
            found.delete_at = found
                .delete_at
                .max(notice.map(|(_, notice)| notice.delete_at));
        }

        for (reference, is_waiting) in found.by_subscriptions.iter().take(LISTED_SUBSCRIBERS) {
            if let Some(subscription) = referencing_subscription(reference, &id) {
                references.push(ReferenceView {
                    subscription: subscription.to_string(),
                    is_carry_space: matches!(reference, Reference::CarrySpace(_)),
                    is_waiting_for_quota: *is_waiting,
                    obstacle: self.obstacle(&subscription, &id, *is_waiting).await?,
                });
            }
        }

        let facts = self.store.space_facts(&id).await?;
        found.is_hosted &= !facts
            .as_ref()
            .is_some_and(|facts| facts.has_offline_records);
        let (state, mut reason) = describe_state(&found, &facts.clone().unwrap_or_default());
        let key = DecisionKey::suspension(&SuspensionTarget::Space(id));

        let mut warnings = match self.warnings(id).await {
            Err(ExplainError::NotHosted) => Vec::new(),
            Err(error) => vec![format!("The space cannot be read: {error}.")],
            Ok(warnings) => warnings,
        };
        warnings.extend(facts.iter().flat_map(data_problems).map(str::to_owned));
        let cluster = ClusterView::from(&self.store.cluster_snapshot().await?);
        if found.is_hosted && !cluster.outages.is_empty() {
            warnings.extend(describe_outages(&cluster));
            if reason == SYNCING {
                reason = "The space is hosted, but an outage may keep devices from syncing.";
            }
        }

        Ok(SpaceView {
            space: id.to_string(),
            state: state.to_owned(),
            reason: reason.to_owned(),
            warnings,
            is_hosted: found.is_hosted,
            added_by_operator: found.by_operator,
            subscribers: found.by_subscriptions.len() as u64,
            references,
            is_suspended: found.is_suspended,
            suspension: self
                .store
                .decision(&key.id())
                .await?
                .and_then(SuspendedView::of),
            delete_at: found.delete_at,
            data: facts.map(SpaceDataView::from),
            shared_space_limit: limit.map(SharedSpaceView::from),
        })
    }

    /// Returns the overview that `holdfast explain` prints. Fails if the space's access history is
    /// larger than `max_bytes`.
    pub(super) async fn explain(
        &self,
        space: ContentId,
        max_bytes: u64,
    ) -> Result<String, AdminError> {
        let size = self.store.load_size(&space).await?;
        if size.ok_or(ExplainError::NotHosted)?.access.bytes > max_bytes {
            return Err(AdminError::conflict(format!(
                "the access history is too long to replay here: run `holdfast explain --space {space}`"
            )));
        }
        let policy = self.service.as_ref().map(|service| service.policy());
        let stored = self.stored_space(space, policy.as_deref());
        Ok(stored.overview((self.clock)()).await?.to_text())
    }

    pub(super) fn stored_space<'a>(
        &'a self,
        space: ContentId,
        policy: Option<&'a Policy>,
    ) -> StoredSpace<'a> {
        let store = &*self.store;
        let limits = self.space_limits;
        StoredSpace {
            store,
            policy,
            limits,
            space,
        }
    }

    async fn warnings(&self, space: ContentId) -> Result<Vec<String>, ExplainError> {
        let policy = self.service.as_ref().map(|service| service.policy());
        let stored = self.stored_space(space, policy.as_deref());
        let limit = stored.exceeded_limit((self.clock)()).await?;
        let mut warnings: Vec<_> = limit
            .map(|text| format!("Limit: {text}"))
            .into_iter()
            .collect();

        warnings.extend(
            stored
                .stall()
                .await?
                .blockers()
                .iter()
                .take(3)
                .map(|blocker| {
                    format!(
                        "Versions wait for {}, which is {}.",
                        blocker.id,
                        blocker.describe()
                    )
                }),
        );
        Ok(warnings)
    }

    /// Returns why the subscription `id`, which references `space`, does not host that space.
    /// Returns `None` if there is no obstacle.
    async fn obstacle(
        &self,
        id: &SubscriptionId,
        space: &ContentId,
        is_waiting: bool,
    ) -> Result<Option<String>, AdminError> {
        let (Some(service), Some(subscription)) =
            (&self.service, self.store.subscription(id).await?)
        else {
            return Ok(None);
        };

        let mut state = QuotaState::Hosted;
        if is_waiting {
            let usage = self.usage(&subscription, &service.policy()).await?;
            let mut spaces = usage.into_iter().flat_map(|usage| usage.spaces);
            let found = spaces.find(|usage| usage.space == space.to_string());
            state = found.map_or(state, |usage| usage.state);
        }

        let statements = service.statements();
        let statement = statements
            .without_quote(&subscription, (self.clock)())
            .await?;
        Ok(state.obstacle(&statement))
    }

    /// Says why the host does not serve `space`, if it knows the space and does not.
    pub(super) async fn describe_offline_space(
        &self,
        space: ContentId,
    ) -> Result<Option<String>, AdminError> {
        let found = self.store.references(&space).await?;
        if found.is_none_or(|found| found.is_hosted && !found.is_suspended) {
            return Ok(None);
        }

        let view = self.space(space).await?;
        let references = view.references.into_iter();
        let obstacles: BTreeSet<_> = references.filter_map(|each| each.obstacle).collect();
        let mut sentences = vec![format!("The space {space} is {}.", view.state), view.reason];
        sentences.extend(obstacles);
        Ok(Some(sentences.join(" ")))
    }
}

/// Describes what is wrong with a space's data, whatever its state.
pub(super) fn data_problems(facts: &SpaceFacts) -> Vec<&'static str> {
    let problems = [
        (
            facts.lacks_files,
            "Some files have not arrived, so other devices and exports lack them. The user should \
             open the app on the device that added them.",
        ),
        (
            facts.has_scrub_findings,
            "The last scrub found a difference between the database and the bucket. Run `holdfast \
             verify --repair`.",
        ),
    ];
    let found = problems
        .into_iter()
        .filter(|(applies, _)| *applies && !facts.is_deleting);
    found.map(|(_, text)| text).collect()
}

/// Returns the name of a space's state, and a sentence that explains the state.
pub(super) fn describe_state(
    references: &SpaceReferences,
    facts: &SpaceFacts,
) -> (&'static str, &'static str) {
    if facts.is_deleting {
        (
            "being deleted",
            "Its data is being deleted from the database and the bucket.",
        )
    } else if references.is_suspended {
        (
            "taken down",
            "The host neither serves it nor accepts uploads until an operator lifts the takedown.",
        )
    } else if facts.has_offline_records {
        (
            "not hosted",
            "It is only attached as a carry space, so devices cannot sync its records or files.",
        )
    } else if !references.is_hosted && references.by_subscriptions.is_empty() {
        ("not hosted", "No subscription references it.")
    } else if !references.is_hosted {
        ("not hosted", "None of its subscribers hosts it.")
    } else if facts.is_restoring {
        (
            "restoring",
            "The host is reading it from the bucket, so devices may not get everything yet.",
        )
    } else if facts.is_stalled {
        (
            "stalled",
            "Members' versions wait for a version that the host lacks, and are not acknowledged.",
        )
    } else if facts.is_only_carry_space {
        (
            "hosted",
            "It is hosted only as a carry space, so only its `sys.*` collections sync.",
        )
    } else {
        ("hosted", SYNCING)
    }
}

impl SpaceView {
    /// Returns a warning that says what erasing the space deletes.
    pub fn erasure_warning(&self) -> String {
        let (versions, bytes) = self
            .data
            .as_ref()
            .map_or((0, 0), |data| (data.versions, data.bytes));
        format!(
            "This deletes the space {} ({}, {}) from the database and the bucket. It has {}. A \
             restore does not bring it back.",
            self.space,
            versions.counted("version"),
            bytes.size(),
            self.subscribers.counted("subscriber")
        )
    }
}

impl From<SpaceFacts> for SpaceDataView {
    fn from(facts: SpaceFacts) -> SpaceDataView {
        let problems = [
            (facts.is_restoring, "a restore is running"),
            (
                facts.is_backup_pending,
                "recent versions are not in the bucket yet",
            ),
            (facts.lacks_files, "some files are not uploaded yet"),
            (
                facts.has_scrub_findings,
                "the last scrub found a difference",
            ),
        ];
        let problems: Vec<_> = problems
            .into_iter()
            .filter_map(|(applies, text)| applies.then_some(text))
            .collect();

        SpaceDataView {
            visibility: if facts.is_private {
                "private"
            } else {
                "public"
            }
            .to_owned(),
            versions: facts.versions,
            bytes: facts.bytes,
            waiting_versions: facts.waiting_versions,
            written_at: facts.written_at,
            connected_at: facts.connected_at,
            backup: match problems[..] {
                [] => "up to date".to_owned(),
                _ => problems.join("; "),
            },
        }
    }
}
