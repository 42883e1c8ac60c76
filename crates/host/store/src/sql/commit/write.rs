//! The statements that write the rows which `plan` has computed for a group of batches.

use minca_hosting::constants::{LINK_KEY_PREFIX, PASS_KEY_PREFIX, PASSES};

use super::plan::{CollectionWrite, Writes};
use super::runs::with_sums;
use super::waiting;
use crate::packing::pack_key;
use crate::sql::collection_name::escape;
use crate::sql::dialect::Sql;
use crate::sql::list::{List, ListStatement, version_list};

const UPDATE_COLLECTIONS: &str = "UPDATE collections AS c
    SET items = requested.items, sum = requested.sum, shallow = requested.shallow
    FROM $rows WHERE c.space = requested.space AND c.collection = requested.collection";

const REPAIR_NOTES: &str = "UPDATE notes AS n SET bytes = requested.bytes
    FROM $rows WHERE n.space = requested.space AND n.sha256 = requested.sha256";

const QUEUE_FLUSH: &str = "INSERT INTO flush_queue (space, version, in_bucket, since)
    SELECT *, clock_timestamp() FROM $rows";

const REQUEUE_FLUSH: &str = "INSERT INTO flush_queue (space, version, since)
    SELECT *, clock_timestamp() FROM $rows WHERE true
    ON CONFLICT (space, version) DO UPDATE SET is_requeued = true, in_bucket = false";

const SET_BODIES: &str =
    "UPDATE versions AS v SET body = requested.body, body_bytes = requested.body_bytes
    FROM $rows WHERE v.space = requested.space AND v.no = requested.version";

const RECORD_DROPS: &str = "INSERT INTO dropped_bodies (space, version, since)
    SELECT *, clock_timestamp() FROM $rows WHERE true
    ON CONFLICT (space, version) DO UPDATE SET since = excluded.since";

const SET_HEADS: &str = "INSERT INTO records (space, key, current, first)
    SELECT * FROM $rows WHERE true
    ON CONFLICT (space, key) DO UPDATE SET current = excluded.current, first = excluded.first";

const LIST_READ_KEYS: &str = "INSERT INTO read_keys (space, read_key)
    SELECT * FROM $rows WHERE true ON CONFLICT (space, read_key) DO NOTHING";

const PUT_WAITING: &str = "INSERT INTO waiting (space, id, is_behind_refusal, metadata, version)
    SELECT * FROM $rows WHERE true
    ON CONFLICT (space, id) DO UPDATE
    SET is_behind_refusal = excluded.is_behind_refusal, metadata = excluded.metadata,
        version = coalesce(excluded.version, waiting.version)";

/// Updates the counters of each space after a commit. The column `spaces.last_version` exists only
/// in Postgres. SQLite finds the last version number in `versions` instead.
const UPDATE_SPACES: &str = "UPDATE spaces AS s SET
        bytes = s.bytes + requested.added - requested.removed,
        versions = s.versions + requested.versions,
        /*postgres*/ last_version = requested.last_version, /*end*/
        waiting_bytes = coalesce(requested.waiting_bytes, s.waiting_bytes),
        outsider_bytes = coalesce(requested.outsider_bytes, s.outsider_bytes),
        last_collection = requested.last_collection,
        last_account = requested.last_account,
        last_note = requested.last_note,
        written_at = CASE WHEN requested.needs_flush
            THEN extract(epoch FROM now())::bigint ELSE s.written_at END,
        unflushed_since = coalesce(s.unflushed_since, CASE
            WHEN requested.needs_flush OR (requested.in_bucket AND s.restore_priority IS NULL)
            THEN clock_timestamp() END),
        needs_compaction_since = coalesce(s.needs_compaction_since,
            CASE WHEN requested.drops THEN clock_timestamp() END),
        revision = s.revision
            + CASE WHEN requested.read_key <> coalesce(s.read_key, '') THEN 1 ELSE 0 END,
        read_key = coalesce(requested.read_key, s.read_key)
    FROM $rows WHERE s.space = requested.space";

/// Adds the current version of each listed record of a carry space to `changed_passes`. A record is
/// added only if that version is in the collection of passes, or if the record has the key of a
/// pass or a hosted link. The key suffices because any writer can take it with a version in another
/// collection.
const QUEUE_PASSES: Sql = Sql::PerDatabase {
    postgres:
        "INSERT INTO changed_passes AS queued (shard, carry_space, key, version)
        SELECT s.shard, s.id, requested.name, v.id FROM $rows
        JOIN records r ON r.space = requested.space AND r.key = requested.key
        JOIN spaces s ON s.space = r.space
        JOIN versions v ON v.space = r.space AND v.no = r.current
        JOIN collections c ON c.space = v.space AND c.collection = v.collection
        WHERE c.name = requested.passes OR requested.is_reserved
        ON CONFLICT (carry_space, key)
        DO UPDATE SET is_requeued = (queued.version = excluded.version), version = excluded.version",
    sqlite: "INSERT INTO changed_passes (carry_space, key, version)
        SELECT s.id, requested.name, v.id FROM $rows
        CROSS JOIN records r ON r.space = requested.space AND r.key = requested.key
        CROSS JOIN spaces s ON s.space = r.space
        CROSS JOIN versions v ON v.no = r.current
        CROSS JOIN collections c ON c.space = v.space AND c.collection = v.collection
        WHERE c.name = requested.passes OR requested.is_reserved
        ON CONFLICT (carry_space, key)
        DO UPDATE SET is_requeued = (version = excluded.version), version = excluded.version",
};

impl Writes<'_> {
    /// Returns the statements that can run together, because none reads a row that another writes.
    /// A table is written after the tables that it refers to.
    pub(super) fn statements(&self) -> Vec<ListStatement<'_>> {
        let mut statements = Vec::with_capacity(32);
        statements.extend(self.numbering_statements());
        statements.extend(self.runs.statements());
        statements.extend(self.version_statements());
        statements.extend(self.files.statements());
        statements.extend(self.waiting_statements());
        statements.push(self.update_spaces());
        statements
    }

    /// The statements that read the rows written by [`Writes::statements`].
    pub(super) fn follow_up_statements(&self) -> [ListStatement<'_>; 2] {
        let passes = List::of(&self.changed_passes)
            .with("space", |(space, _)| *space)
            .with("key", |(_, key)| pack_key(key))
            .with("name", |(_, key)| key)
            .with("passes", |_| PASSES)
            .with("is_reserved", |(_, key)| {
                key.starts_with(PASS_KEY_PREFIX) || key.starts_with(LINK_KEY_PREFIX)
            });
        [self.files.update_spaces(), passes.statement(QUEUE_PASSES)]
    }

    fn numbering_statements(&self) -> [ListStatement<'_>; 5] {
        let collections = |rows| {
            let list = List::<CollectionWrite>::of(rows)
                .with("space", |row| row.number.0)
                .with("collection", |row| row.number.1);
            with_sums(list, |row| &row.sums)
        };
        [
            collections(&self.new_collections)
                .with("name", |row| escape(row.name))
                .insert_into("collections"),
            collections(&self.changed_collections).statement(UPDATE_COLLECTIONS),
            List::of(&self.accounts)
                .with("space", |(space, ..)| *space)
                .with("account", |(_, number, _)| *number)
                .with("did", |(.., did)| did)
                .insert_into("accounts"),
            List::of(&self.notes)
                .with("space", |(space, ..)| *space)
                .with("note", |(_, number, ..)| *number)
                .with("sha256", |(_, _, hash, _)| hash)
                .with("bytes", |(.., bytes)| *bytes)
                .insert_into("notes"),
            List::of(&self.repaired_notes)
                .with("space", |(space, ..)| *space)
                .with("sha256", |(_, hash, _)| hash)
                .with("bytes", |(.., bytes)| *bytes)
                .statement(REPAIR_NOTES),
        ]
    }

    fn version_statements(&self) -> [ListStatement<'_>; 10] {
        [
            List::of(&self.versions)
                .with("space", |version| version.space)
                .with("no", |version| version.no)
                .with("collection", |version| version.collection)
                .with("account", |version| version.account)
                .with("note", |version| version.note)
                .with("id", |version| version.row.id)
                .with("timestamp", |version| version.row.timestamp)
                .with("key", |version| pack_key(&version.row.key))
                .with("seq", |version| version.row.seq)
                .with("genesis", |version| version.row.genesis)
                .with("retain", |version| version.row.retain)
                .with("deleted", |version| version.row.deleted)
                .with("always_shallow", |version| version.row.is_always_shallow())
                .with("stub_bytes", |version| {
                    length(Some(&version.row.envelope))
                        .saturating_add(length(version.row.proof.as_deref()))
                })
                .with("body_bytes", |version| length(version.row.body.as_deref()))
                .with("checksum", |version| version.checksum)
                .with("envelope", |version| version.envelope)
                .with("body", |version| version.body)
                .insert_into("versions"),
            List::of(&self.versions)
                .with("space", |version| version.space)
                .with("version", |version| version.no)
                .with("in_bucket", |version| version.in_bucket)
                .statement(QUEUE_FLUSH),
            List::of(&self.bodies)
                .with("space", |(space, ..)| *space)
                .with("version", |(_, no, _)| *no)
                .with("body_bytes", |(.., body)| {
                    length(body.map(|(body, _)| body))
                })
                .with("body", |(.., body)| body.map(|(_, encoded)| encoded))
                .statement(SET_BODIES),
            version_list(&self.fills).statement(REQUEUE_FLUSH),
            version_list(&self.fills).delete_from("dropped_bodies"),
            version_list(&self.drops).statement(RECORD_DROPS),
            version_list(&self.embargoed).insert_into("withheld_versions"),
            version_list(&self.released).delete_from("withheld_versions"),
            List::of(&self.heads)
                .with("space", |head| head.space)
                .with("key", |head| pack_key(head.key))
                .with("current", |head| head.current)
                .with("first", |head| head.first)
                .statement(SET_HEADS),
            List::of(&self.read_keys)
                .with("space", |(space, _)| *space)
                .with("read_key", |(_, key)| key)
                .statement(LIST_READ_KEYS),
        ]
    }

    fn waiting_statements(&self) -> [ListStatement<'_>; 2] {
        [
            List::of(&self.put_waiting)
                .with("space", |(space, ..)| *space)
                .with("id", |(_, row, _)| row.id)
                .with("is_behind_refusal", |(_, row, _)| row.refused.is_some())
                .with("metadata", |(_, row, _)| waiting::encode(row))
                .with("version", |(.., version)| *version)
                .statement(PUT_WAITING),
            List::of(&self.deleted_waiting)
                .with("space", |(space, _)| *space)
                .with("id", |(_, id)| id)
                .delete_from("waiting"),
        ]
    }

    fn update_spaces(&self) -> ListStatement<'_> {
        List::of(&self.spaces)
            .with("space", |row| row.space.space)
            .with("added", |row| row.changes.bytes_added)
            .with("removed", |row| row.changes.bytes_removed)
            .with("versions", |row| row.changes.versions)
            .with("last_version", |row| row.space.last_version)
            .with("last_collection", |row| row.space.last_collection)
            .with("last_account", |row| row.space.last_account)
            .with("last_note", |row| row.space.last_note)
            .with("waiting_bytes", |row| {
                row.unbilled.map(|bytes| bytes.waiting)
            })
            .with("outsider_bytes", |row| {
                row.unbilled.map(|bytes| bytes.outsiders)
            })
            .with("needs_flush", |row| row.needs_flush)
            .with("in_bucket", |row| row.in_bucket)
            .with("drops", |row| row.drops)
            .with("read_key", |row| row.read_key)
            .statement(UPDATE_SPACES)
    }
}

/// Returns the length of an unpacked envelope, note or body, or 0 for `None`. No message is large
/// enough to exceed `i32::MAX`.
fn length(piece: Option<&[u8]>) -> i32 {
    i32::try_from(piece.map_or(0, <[u8]>::len)).unwrap_or(i32::MAX)
}
