//! Measures the database, so that an operator sees a partition approach Postgres' limit.

use store_macros::operation;

use crate::error::StoreResult;
use crate::model::{DatabaseSize, PartitionSize};
use crate::sql::Store;
use crate::sql::dialect::Sql;

const DATABASE_BYTES: Sql = Sql::PerDatabase {
    postgres: "SELECT pg_database_size(current_database())",
    sqlite: "SELECT page_count * page_size FROM pragma_page_count(), pragma_page_size()",
};

/// Selects the name and size of the largest table in the store's schema. The size of a table that
/// is dropped meanwhile is NULL.
const LARGEST_PARTITION: Sql = Sql::PerDatabase {
    postgres: "SELECT relname::text, coalesce(pg_table_size(oid), 0) AS bytes FROM pg_class
        WHERE relkind = 'r'
            AND relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = 'versions'::regclass)
        ORDER BY bytes DESC, relname LIMIT 1",
    sqlite: "SELECT '', 0 WHERE false",
};

impl Store {
    /// Returns the size of the database and of its largest partition. Reads no table's rows.
    #[operation("maintenance")]
    pub async fn database_size(&self) -> StoreResult<DatabaseSize> {
        let bytes = self.read_one(DATABASE_BYTES, &[]).await?;
        let largest: Option<(String, u64)> = self.read_optional(LARGEST_PARTITION, &[]).await?;
        Ok(DatabaseSize {
            bytes,
            largest_partition: largest.map(|(name, bytes)| PartitionSize { name, bytes }),
        })
    }
}
