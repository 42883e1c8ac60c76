//! The routes that list and inspect hosted spaces, and that host a space without a subscription.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use minca_hosting::references::Reference;
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::{HostedSpace, NewSpace, SharedSpaceStatus, SpaceReferences, referencing_subscription};
use utoipa::{IntoParams, ToSchema};

use super::audit_writer::AuditEvent;
use super::error::AdminError;
use super::{Admin, PAGE_SIZE};
use crate::space_file;

/// A request to host a space.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CarryRequest {
    /// The contents of the space file: the constitution with its `id`, as JSON text.
    pub space: String,
    /// The current read key, as a DID, if it differs from the constitution's after a key rotation.
    #[serde(default)]
    pub read_key: Option<String>,
}

impl CarryRequest {
    fn parse(&self) -> Result<NewSpace, AdminError> {
        space_file::parse(self.space.as_bytes(), self.read_key.as_deref())
            .map_err(AdminError::invalid)
    }
}

/// A hosted space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CarriedView {
    /// The space's id.
    pub space: String,
    /// `public` or `private`.
    pub visibility: String,
    /// The number of stored versions.
    pub versions: u64,
    /// The size of the stored versions, in bytes.
    pub bytes: u64,
}

impl From<&HostedSpace> for CarriedView {
    fn from(hosted: &HostedSpace) -> CarriedView {
        CarriedView {
            space: hosted.space.to_string(),
            visibility: if hosted.read_key.is_some() {
                "private"
            } else {
                "public"
            }
            .to_owned(),
            versions: hosted.versions,
            bytes: hosted.bytes,
        }
    }
}

/// A space's hosting state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SpaceView {
    /// The space's id.
    pub space: String,
    /// Whether the space is hosted.
    pub is_hosted: bool,
    /// Whether the operator added it with `carry add`.
    pub added_by_operator: bool,
    /// The subscriptions that reference it.
    pub references: Vec<ReferenceView>,
    /// Whether the operator suspended it.
    pub is_suspended: bool,
    /// When its data may be deleted unless it is hosted again, in seconds since 1970. Null if no
    /// deletion is scheduled.
    pub delete_at: Option<u64>,
    /// Its position relative to the shared-space limit. Null if the host has no free tier.
    pub shared_space_limit: Option<SharedSpaceView>,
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
}

impl SpaceView {
    fn new(
        space: &ContentId,
        state: SpaceReferences,
        limit: Option<SharedSpaceStatus>,
    ) -> SpaceView {
        let references = state
            .by_subscriptions
            .iter()
            .filter_map(|(reference, is_waiting)| {
                Some(ReferenceView {
                    subscription: referencing_subscription(reference, space)?.to_string(),
                    is_carry_space: matches!(reference, Reference::CarrySpace(_)),
                    is_waiting_for_quota: *is_waiting,
                })
            });
        SpaceView {
            space: space.to_string(),
            is_hosted: state.is_hosted,
            added_by_operator: state.by_operator,
            references: references.collect(),
            is_suspended: state.is_suspended,
            delete_at: state.delete_at,
            shared_space_limit: limit.map(SharedSpaceView::from),
        }
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ListSpacesQuery {
    /// The last space id of the previous page.
    #[serde(default)]
    after: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RemoveSpaceQuery {
    /// Whether to delete the space's data too.
    #[serde(default)]
    delete: bool,
}

/// Lists up to 500 hosted spaces, ordered by the bytes of their ids.
#[utoipa::path(
    get,
    path = "/admin/spaces",
    params(ListSpacesQuery),
    responses((status = OK, body = Vec<CarriedView>), AdminError)
)]
pub(super) async fn list_spaces(
    State(admin): State<Arc<Admin>>,
    Query(query): Query<ListSpacesQuery>,
) -> Result<Json<Vec<CarriedView>>, AdminError> {
    let after = query.after.as_deref().map(parse_space).transpose()?;
    let hosted = admin.control.hosted_spaces(after, PAGE_SIZE).await?;
    Ok(Json(hosted.iter().map(CarriedView::from).collect()))
}

/// Explains whether and why a space is hosted.
#[utoipa::path(
    get,
    path = "/admin/spaces/{space}",
    responses((status = OK, body = SpaceView), AdminError)
)]
pub(super) async fn get_space(
    State(admin): State<Arc<Admin>>,
    Path(space): Path<String>,
) -> Result<Json<SpaceView>, AdminError> {
    let id = parse_space(&space)?;
    let state = admin.store.references(&id).await?;
    let mut state =
        state.ok_or_else(|| AdminError::not_found("this host has no record of the space"))?;
    let mut limit = None;
    if let Some(service) = &admin.service {
        limit = service.shared_space_status(id).await?;
        let notice = service.offline_notice(&id).await?;
        state.delete_at = state
            .delete_at
            .max(notice.map(|(_, notice)| notice.delete_at));
    }
    Ok(Json(SpaceView::new(&id, state, limit)))
}

/// Hosts a space, or changes its read key.
#[utoipa::path(
    post,
    path = "/admin/spaces",
    responses((status = OK, body = CarriedView), AdminError)
)]
pub(super) async fn add_space(
    State(admin): State<Arc<Admin>>,
    Json(request): Json<CarryRequest>,
) -> Result<Json<CarriedView>, AdminError> {
    let space = request.parse()?;
    let event = AuditEvent::new("carry add").target(space.space);
    let control = admin.control.clone();
    let has_explicit_key = request.read_key.is_some();
    let hosted = admin.audited(event, async move {
        let hosted = control.host_space(&space).await?;
        if has_explicit_key && hosted.read_key != space.read_key {
            // If only subscriptions referenced the space, the first call kept its read key. A
            // second call replaces it.
            return Ok(control.host_space(&space).await?);
        }
        Ok(hosted)
    });
    Ok(Json(CarriedView::from(&hosted.await?)))
}

/// Stops hosting a space, unless a subscription references it.
#[utoipa::path(
    delete,
    path = "/admin/spaces/{space}",
    params(RemoveSpaceQuery),
    responses((status = NO_CONTENT), AdminError)
)]
pub(super) async fn remove_space(
    State(admin): State<Arc<Admin>>,
    Path(space): Path<String>,
    Query(query): Query<RemoveSpaceQuery>,
) -> Result<StatusCode, AdminError> {
    let space = parse_space(&space)?;
    let mut event = AuditEvent::new("carry remove").target(space);
    if query.delete {
        event = event.detail("delete");
    }
    let control = admin.control.clone();
    let removed = admin.audited(event, async move {
        let was_hosted = if query.delete {
            control.delete(space).await?
        } else {
            control.unhost_space(space).await?
        };
        if was_hosted {
            Ok(StatusCode::NO_CONTENT)
        } else {
            Err(AdminError::not_found("the space is not hosted here"))
        }
    });
    removed.await
}

/// Hosts a space and restores its segments from the bucket.
#[utoipa::path(
    post,
    path = "/admin/import",
    responses((status = NO_CONTENT), AdminError)
)]
pub(super) async fn import_space(
    State(admin): State<Arc<Admin>>,
    Json(request): Json<CarryRequest>,
) -> Result<StatusCode, AdminError> {
    let space = request.parse()?;
    let event = AuditEvent::new("import").target(space.space);
    let control = admin.control.clone();
    let now = (admin.clock)();
    let imported = admin.audited(event, async move { Ok(control.import(&space, now).await?) });
    imported.await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) fn parse_space(text: &str) -> Result<ContentId, AdminError> {
    ContentId::parse(text).map_err(AdminError::invalid)
}
