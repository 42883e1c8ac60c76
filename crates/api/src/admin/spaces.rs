//! The route that explains whether and why a space is hosted.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use hosting::reasons::Reason;
use minca_record::content_id::ContentId;
use serde::{Deserialize, Serialize};
use store::{WhyHeld, subscription_of};
use utoipa::ToSchema;

use super::Admin;
use super::carried::parse_space;
use super::error::AdminError;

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
    fn of(space: &ContentId, state: WhyHeld) -> SpaceView {
        let references = state.asked.iter().filter_map(|(reason, waits)| {
            Some(ReferenceView {
                subscription: subscription_of(reason, space)?.to_string(),
                is_carry_space: matches!(reason, Reason::CarrySpace(_)),
                is_waiting_for_quota: *waits,
            })
        });
        SpaceView {
            space: space.to_string(),
            is_hosted: state.is_held,
            added_by_operator: state.by_operator,
            references: references.collect(),
            is_suspended: state.is_suspended,
            is_frozen: state.is_frozen,
            files_paused: state.do_files_wait,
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
    let state = admin.hosting.why_held(&id).await?;
    let state =
        state.ok_or_else(|| AdminError::not_found("this host has no record of the space"))?;
    Ok(Json(SpaceView::of(&id, state)))
}
