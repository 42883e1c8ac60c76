//! The route that explains whether and why a space is hosted.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use hosting::references::Reference;
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::{SpaceReferences, referencing_subscription};
use utoipa::ToSchema;

use super::Admin;
use super::error::AdminError;
use super::operator_spaces::parse_space;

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
    /// Whether it accepts only `sys.*` records.
    pub is_frozen: bool,
    /// Whether file transfers are paused because every referencing subscription is at its quota.
    pub files_paused: bool,
    /// When its data may be deleted if it stays unreferenced, in seconds since 1970. Null if no
    /// deletion is scheduled.
    pub delete_at: Option<u64>,
}

/// A subscription's reference to a space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReferenceView {
    /// The subscription id: a DID, or `space:<id>` for a space's own subscription.
    pub subscription: String,
    /// True for the subscription's carry space, false for a space named by a pass.
    pub is_carry_space: bool,
    /// Whether the space is waiting for quota.
    pub is_waiting_for_quota: bool,
}

impl SpaceView {
    fn new(space: &ContentId, state: SpaceReferences) -> SpaceView {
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
            is_frozen: state.is_frozen,
            files_paused: state.are_files_paused,
            delete_at: state.delete_at,
        }
    }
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
    let state = admin.hosting.references(&id).await?;
    let state =
        state.ok_or_else(|| AdminError::not_found("this host has no record of the space"))?;
    Ok(Json(SpaceView::new(&id, state)))
}
