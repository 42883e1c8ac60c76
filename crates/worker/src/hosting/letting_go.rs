//! Letting go who is in a space that isn't held as it was when they came.

use futures::future::join_all;
use minca_record::content_id::ContentId;
use store::StoreError;
use tokio::sync::oneshot;

use super::Carrying;
use crate::router::Order;
use crate::shared::Shared;
use crate::space::LetGo;

/// Spaces looked up at once.
const AT_ONCE: usize = 1_000;

/// Looks how these spaces are held now, and lets go the peers of those that are held no more, or
/// otherwise. Returns once nobody is in one that is held no more.
///
/// # Errors
/// The store's. Some may still be in then.
pub(crate) async fn let_go_changed(
    shared: &Shared,
    carrying: &Carrying,
    spaces: &[ContentId],
) -> Result<(), StoreError> {
    for some in shared.open_spaces.among(spaces).chunks(AT_ONCE) {
        let now = carrying.hosting.store.held_as(some);
        let now = carrying.read(now).await?;
        let mut leaving = Vec::new();
        for (space, now) in some.iter().copied().zip(now) {
            if !shared.open_spaces.may_differ(&space, now.as_ref()) {
                continue;
            }
            let (done, gone) = oneshot::channel();
            let who = LetGo::UnlessHeldAs(now);
            // The router may be gone, and everyone with it.
            let _ = shared.orders.send(Order::LetGo { space, who, done }).await;
            if now.is_none() {
                leaving.push(gone);
            }
        }
        join_all(leaving).await;
    }
    Ok(())
}
