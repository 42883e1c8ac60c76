//! Reads or changes a whole table in pages, so that no statement's work grows with the host.
//!
//! A page is a range of an indexed key that has about [`PAGE_ROWS`] rows. Unlike a `LIMIT`, a range
//! also bounds a statement that groups, sorts or rejects its rows. Each statement is an operation
//! of its own, so the pages together do not describe a single instant.

use super::Store;
use super::param::{Params, Scalar};
use super::row::{FromRow, Row};
use crate::error::StoreResult;
use crate::middleware::Operation;

/// The rows of one page. A page also includes all further rows that share its last key.
pub(super) const PAGE_ROWS: usize = 1_000;

/// The statement that selects the last `$key` of the page after `$1`, or no row for the last page.
/// An index of `$table` must begin with the columns of `$filter`, followed by `$key`.
macro_rules! page_end {
    ($table:literal, $key:literal $(, $filter:literal)?) => {
        concat!(
            "SELECT ", $key, " FROM ", $table, " WHERE ", $($filter, " AND ",)? $key,
            " > $1 ORDER BY ", $key, " LIMIT 1 OFFSET $2"
        )
    };
}
pub(super) use page_end;

/// The type of a key column. Its default value is below every key.
pub(super) trait PageKey: Scalar + FromRow + Clone + Default + Send {
    /// Returns a value that no key exceeds.
    fn upper_bound() -> Self;
}

impl PageKey for i64 {
    fn upper_bound() -> i64 {
        i64::MAX
    }
}

impl PageKey for String {
    fn upper_bound() -> String {
        char::MAX.to_string()
    }
}

impl PageKey for Vec<u8> {
    /// Binary keys have at most 32 bytes.
    fn upper_bound() -> Vec<u8> {
        vec![0xff; 33]
    }
}

/// A position in a table. The statements that run on its pages must select the keys above `$1` and
/// up to `$2`. Their own parameters begin at `$3`.
pub(super) struct Pages<'a, K> {
    store: &'a Store,
    op: Operation,
    page_end: &'static str,
    /// `None` after the last page.
    after: Option<K>,
}

impl<'a, K: PageKey> Pages<'a, K> {
    /// Starts at the first key. `page_end` comes from [`page_end!`].
    pub(super) fn new(store: &'a Store, op: Operation, page_end: &'static str) -> Self {
        Pages {
            store,
            op,
            page_end,
            after: Some(K::default()),
        }
    }

    /// Skips the keys up to `key`.
    pub(super) fn after(self, key: K) -> Self {
        Pages {
            after: Some(key),
            ..self
        }
    }

    /// Returns the rows that `sql` selects from the next page, or `None` after the last page.
    pub(super) async fn read_next(
        &mut self,
        sql: &'static str,
        params: Params<'_>,
    ) -> StoreResult<Option<Vec<Row>>> {
        let Some((after, last)) = self.advance().await? else {
            return Ok(None);
        };
        let range: Params = &[&after, &last];
        let params = [range, params].concat();
        let rows = self.store.read_all(sql, &params);
        self.store.run(self.op, rows).await.map(Some)
    }

    /// Runs `sql` on every remaining page, and returns the number of affected rows.
    pub(super) async fn write_all(
        mut self,
        sql: &'static str,
        params: Params<'_>,
    ) -> StoreResult<u64> {
        let mut affected = 0;
        while let Some((after, last)) = self.advance().await? {
            let range: Params = &[&after, &last];
            let params = [range, params].concat();
            let write = self.store.write(sql, &params);
            affected += self.store.run(self.op, write).await?;
        }
        Ok(affected)
    }

    /// Returns the key before the next page, and that page's last key.
    async fn advance(&mut self) -> StoreResult<Option<(K, K)>> {
        let Some(after) = self.after.clone() else {
            return Ok(None);
        };
        let offset = PAGE_ROWS - 1;
        let params: Params = &[&after, &offset];
        let end = self.store.read_optional(self.page_end, params);
        let end: Option<K> = self.store.run(self.op, end).await?;
        self.after.clone_from(&end);
        Ok(Some((after, end.unwrap_or_else(K::upper_bound))))
    }
}
