//! What the scrubs have seen in the bucket's listings. The store does not interpret these values.

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use store_macros::operation;

use crate::error::StoreResult;
use crate::model::{Lease, SpaceListing};
use crate::sql::Store;
use crate::sql::param::Params;

pub(crate) const SPACE_LISTING: &str = "SELECT fingerprints, unchanged FROM space_listings
    WHERE space = (SELECT space FROM spaces WHERE id = $1)";

const BEGIN_SCRUB: &str = "UPDATE spaces
    SET scrub_started_at = greatest(coalesce(scrub_started_at, 0), $2),
        scrub_cursor = $3, scrub_digest = $4
    WHERE space = $1 AND is_kept";

const SAVE_SPACE_LISTING: &str = "INSERT INTO space_listings (space, fingerprints, unchanged)
    VALUES ($1, $2, $3) ON CONFLICT (space) DO UPDATE
    SET fingerprints = excluded.fingerprints, unchanged = excluded.unchanged";

const SAVE_LEDGER_LISTING: &str = "INSERT INTO ledger_listings (id, fingerprints) VALUES ($1, $2)
    ON CONFLICT (id) DO UPDATE SET fingerprints = excluded.fingerprints";

impl Store {
    /// Returns the listing with which the space's latest scrub began. It is empty if there is none.
    #[operation("maintenance", Read)]
    pub async fn space_listing(&self, space: &ContentId) -> StoreResult<SpaceListing> {
        let row = self.read_optional(SPACE_LISTING, &[space]).await?;
        let (fingerprints, unchanged) = row.unwrap_or_default();
        Ok(SpaceListing {
            fingerprints,
            unchanged,
        })
    }

    /// Records that a scrub of a space begins at `started_at` (seconds since 1970), from the
    /// position `cursor`. The scrub has listed the space's objects: `listing` replaces the stored
    /// one, and `digest` is kept for [`Store::skip_scrub`].
    #[operation("maintenance", Space)]
    pub async fn begin_listed_scrub(
        &self,
        lease: &Lease,
        space: &ContentId,
        started_at: u64,
        cursor: &str,
        digest: i64,
        listing: &SpaceListing,
    ) -> StoreResult<()> {
        // One transaction writes both. A listing without its scrub would make the next scrub
        // pass over objects that nothing has read.
        let (mut tx, number) = self.begin_for_space(lease, space).await?;
        let params: Params = &[&number, &started_at, &cursor, &digest];
        if tx.execute(BEGIN_SCRUB, params).await? == 1 {
            let params: Params = &[&number, &listing.fingerprints, &listing.unchanged];
            tx.execute(SAVE_SPACE_LISTING, params).await?;
        }
        tx.commit().await
    }

    /// Returns what [`Store::save_ledger_listing`] last stored for a subscription, or no bytes.
    #[operation("maintenance", Read)]
    pub async fn ledger_listing(&self, id: &SubscriptionId) -> StoreResult<Vec<u8>> {
        let sql = "SELECT fingerprints FROM ledger_listings WHERE id = $1";
        Ok(self.read_optional(sql, &[id]).await?.unwrap_or_default())
    }

    /// Stores the fingerprints of those backups of a ledger's entries that were found intact.
    #[operation("maintenance")]
    pub async fn save_ledger_listing(
        &self,
        id: &SubscriptionId,
        fingerprints: &[u8],
    ) -> StoreResult<()> {
        let params: Params = &[id, &fingerprints];
        self.write(SAVE_LEDGER_LISTING, params).await.map(drop)
    }
}
