//! The room that the database takes on its server.

/// The size of the database and of its largest table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseSize {
    /// All tables and indexes, without the write-ahead log.
    pub bytes: u64,
    /// `None` on SQLite, which has no limit per table.
    pub largest_partition: Option<PartitionSize>,
}

/// The size of a Postgres partition. A table without partitions counts as one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionSize {
    /// Its name in the schema, such as `versions_3`.
    pub name: String,
    /// Its rows, including the values that are stored out of line, without its indexes.
    pub bytes: u64,
}
