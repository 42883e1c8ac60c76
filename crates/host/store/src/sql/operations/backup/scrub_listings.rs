//! What the scrubs have seen in the bucket's listings. The store does not interpret these values.

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;

use crate::error::StoreFuture;
use crate::middleware::Operation;
use crate::middleware::OperationKind::{Read, Space};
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
    pub fn space_listing<'a>(&'a self, space: &'a ContentId) -> StoreFuture<'a, SpaceListing> {
        let op = Operation::new("space_listing", "maintenance").with_kind(Read);
        self.run(op, async move {
            let row = self.read_optional(SPACE_LISTING, &[space]).await?;
            let (fingerprints, unchanged) = row.unwrap_or_default();
            Ok(SpaceListing {
                fingerprints,
                unchanged,
            })
        })
    }

    /// Records that a scrub of a space begins at `started_at` (seconds since 1970), from the
    /// position `cursor`. The scrub has listed the space's objects: `listing` replaces the stored
    /// one, and `digest` is kept for [`Store::skip_scrub`].
    pub fn begin_listed_scrub<'a>(
        &'a self,
        lease: &'a Lease,
        space: &'a ContentId,
        started_at: u64,
        cursor: &'a str,
        digest: i64,
        listing: &'a SpaceListing,
    ) -> StoreFuture<'a, ()> {
        let op = Operation::new("begin_listed_scrub", "maintenance").with_kind(Space);
        self.run(op, async move {
            // One transaction writes both. A listing without its scrub would make the next scrub
            // pass over objects that nothing has read.
            let (mut tx, number) = self.begin_for_space(lease, space).await?;
            let params: Params = &[&number, &started_at, &cursor, &digest];
            if tx.execute(BEGIN_SCRUB, params).await? == 1 {
                let params: Params = &[&number, &listing.fingerprints, &listing.unchanged];
                tx.execute(SAVE_SPACE_LISTING, params).await?;
            }
            tx.commit().await
        })
    }

    /// Returns what [`Store::save_ledger_listing`] last stored for a subscription, or no bytes.
    pub fn ledger_listing<'a>(&'a self, id: &'a SubscriptionId) -> StoreFuture<'a, Vec<u8>> {
        let op = Operation::new("ledger_listing", "maintenance").with_kind(Read);
        self.run(op, async move {
            let sql = "SELECT fingerprints FROM ledger_listings WHERE id = $1";
            Ok(self.read_optional(sql, &[id]).await?.unwrap_or_default())
        })
    }

    /// Stores the fingerprints of those backups of a ledger's entries that were found intact.
    pub fn save_ledger_listing<'a>(
        &'a self,
        id: &'a SubscriptionId,
        fingerprints: &'a [u8],
    ) -> StoreFuture<'a, ()> {
        let op = Operation::new("save_ledger_listing", "maintenance");
        self.run(op, async move {
            let params: Params = &[id, &fingerprints];
            self.write(SAVE_LEDGER_LISTING, params).await.map(drop)
        })
    }
}
