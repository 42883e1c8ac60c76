//! Summaries of many spaces, which show whether a space has changed without opening it.

use std::collections::HashMap;

use minca_record::content_id::ContentId;
use store_macros::operation;

use crate::codec;
use crate::error::StoreResult;
use crate::model::{Bounded, SpaceSummary};
use crate::sql::Store;
use crate::sql::operations::hosting::hosting_state;
use crate::sql::param::Params;
use crate::sql::row::{Row, in_request_order, required};
use crate::sql::states::file_is;

/// The most collections whose sums a summary includes.
const MAX_COLLECTIONS: usize = 64;

/// The most bytes of collection names that a summary includes.
const MAX_NAME_BYTES: usize = 8 << 10;

/// Selects one row for each collection of the spaces `$1`. Every row repeats the state of its
/// space. A space has a single row without a collection if it has no collections, more than `$2` of
/// them, or more than `$3` bytes of names.
pub(crate) const SUMMARIES: &str = concat!(
    "WITH target AS MATERIALIZED (
        SELECT s.space, s.id, s.read_key, s.is_carry_space, s.ingest_mode, s.is_hosted,
            s.restore_priority IS NOT NULL AS needs_restore, s.is_damaged,
            coalesce(
                (SELECT true FROM files f /*sqlite INDEXED BY files_to_fetch*/
                    WHERE f.space = s.space AND ",
    file_is!(f, ToFetch),
    " ORDER BY f.since LIMIT 1),
                false
            ) AS has_pending_files,
            (
                SELECT count(*) <= $2 AND coalesce(sum(size), 0) <= $3 FROM (
                    SELECT octet_length(name) AS size FROM collections WHERE space = s.space LIMIT $2 + 1
                ) AS counted
            ) AS is_small
        FROM spaces s WHERE s.id = ANY ($1) AND s.may_open
    )
    SELECT id, read_key, is_carry_space, ingest_mode, is_hosted, needs_restore, is_damaged,
        has_pending_files, is_small, c.name, c.items, c.sum, c.shallow
    FROM target LEFT JOIN /*postgres*/ LATERAL (
        SELECT * FROM collections WHERE space = target.space AND is_small OFFSET 0
    ) c ON true /*sqlite collections c ON c.space = CASE WHEN is_small THEN target.space END*/"
);

/// Summaries of spaces.
impl Store {
    /// Returns the summary of each of `spaces`, in order, or `None` for a space that is neither
    /// hosted nor awaiting a restore. One statement reads all summaries, so they come from one
    /// database snapshot. Pass at most 1,000 spaces, because the result can take about 20 KiB for
    /// each.
    #[operation("lookup", Read)]
    pub async fn space_summaries(
        &self,
        spaces: &[ContentId],
    ) -> StoreResult<Vec<Option<SpaceSummary>>> {
        let params: Params = &[&spaces, &MAX_COLLECTIONS, &MAX_NAME_BYTES];
        let mut rows_by_space: HashMap<ContentId, Vec<Row>> = HashMap::new();
        for row in self.read_all::<Row>(SUMMARIES, params).await? {
            rows_by_space.entry(row.get("id")?).or_default().push(row);
        }
        let mut summaries = HashMap::new();
        for (space, rows) in rows_by_space {
            summaries.insert(space, decode_summary(&rows)?);
        }
        Ok(in_request_order(spaces, summaries))
    }
}

/// Decodes the rows that [`SUMMARIES`] selects for one space.
fn decode_summary(rows: &[Row]) -> StoreResult<SpaceSummary> {
    let first = required(rows.first())?;
    let mut sums = Vec::new();
    for row in rows {
        if !row.is_null("name")? {
            let collection_sums =
                codec::sums(row.get("items")?, row.get("sum")?, row.get("shallow")?)?;
            sums.push((row.collection_name("name")?, collection_sums));
        }
    }
    sums.sort_unstable_by(|(left, _), (right, _)| left.cmp(right));
    let is_hosted: bool = first.get("is_hosted")?;
    let is_small: bool = first.get("is_small")?;
    Ok(SpaceSummary {
        state: is_hosted
            .then(|| hosting_state::decode(first))
            .transpose()?,
        needs_restore: first.get("needs_restore")?,
        is_damaged: first.get("is_damaged")?,
        has_pending_files: first.get("has_pending_files")?,
        sums: if is_small {
            Bounded::Within(sums)
        } else {
            Bounded::TooLarge
        },
    })
}
