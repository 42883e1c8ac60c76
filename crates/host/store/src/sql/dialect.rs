//! The text of a statement for each database.
//!
//! Write a statement once, as a `&str` in Postgres syntax with `$1` parameters. SQLite understands
//! most of that syntax. [`SQLITE_REWRITES`] and [`expand_same_id`] translate the other constructs
//! that may be used. They translate only syntax, and know no table or column of the schema.
//!
//! Where the two schemas or query planners differ, the statement itself says so with SQL comments:
//!
//! | Text | Postgres runs | SQLite runs |
//! | --- | --- | --- |
//! | `/*sqlite B*/` | nothing | `B` |
//! | `/*postgres*/ A /*end*/` | `A` | nothing |
//! | `/*postgres*/ A /*sqlite B*/` | `A` | `B` |
//!
//! If much of the statement differs, use [`Sql::PerDatabase`].

use std::borrow::Cow;
use std::collections::BTreeMap;

use parking_lot::RwLock;
use sqlx::{AssertSqlSafe, SqlSafeStr, SqlStr};

/// Postgres constructs and their SQLite equivalents. They are replaced literally and in order.
#[rustfmt::skip]
const SQLITE_REWRITES: &[(&str, &str)] = &[
    // The current time. Where Postgres stores a `timestamptz`, SQLite stores milliseconds
    // since 1970.
    ("clock_timestamp()", "CAST(unixepoch('subsec') * 1000 AS INTEGER)"),
    ("extract(epoch FROM now())::bigint", "unixepoch()"),
    // A statement must not pass NULL to `greatest` or `least`. Postgres ignores a NULL argument,
    // but SQLite's `max` and `min` return NULL.
    ("greatest(", "max("),
    ("least(", "min("),
    // `CROSS JOIN` makes SQLite join the tables in the written order, as the store's Postgres
    // sessions do.
    ("INNER JOIN", "CROSS JOIN"),
    // Only the Postgres planner needs `MATERIALIZED`, which keeps it from inlining a `WITH` query.
    (" AS MATERIALIZED", " AS"),
    // SQLite has a single writer, so it needs no row locks.
    (" FOR UPDATE", ""),
    // Array parameters, which SQLite receives as JSON. In the first rule, `$1` must be a `Repeated`
    // parameter: Postgres receives it as an array of equal space numbers, and SQLite as one number.
    ("unnest($1::bigint[], $2::bytea[]) AS requested (space, id)", "(SELECT $1 AS space, unhex(value) AS id FROM json_each($2)) AS requested"),
    ("unnest($1::bytea[]) AS requested (id)", "(SELECT unhex(value) AS id FROM json_each($1)) AS requested"),
    ("unnest($2::bytea[]) AS requested (id)", "(SELECT unhex(value) AS id FROM json_each($2)) AS requested"),
    ("unnest($1::text[]) AS requested (name)", "(SELECT value AS name FROM json_each($1)) AS requested"),
    ("unnest($2::text[]) AS requested (name)", "(SELECT value AS name FROM json_each($2)) AS requested"),
    ("= ANY ($1)", "IN (SELECT unhex(value) FROM json_each($1))"),
    ("= ANY ($2)", "IN (SELECT unhex(value) FROM json_each($2))"),
    ("= ANY ($3)", "IN (SELECT unhex(value) FROM json_each($3))"),
    // Remove the SQL comment markers around database-specific text, which activates the text for
    // SQLite. `remove_postgres_sections` has already removed the text that is only for Postgres.
    ("/*end*/", ""),
    ("/*sqlite ", ""),
    ("*/", ""),
];

/// A cache of the SQLite translations of constant statements. The key is the address and length of
/// the statement's original text.
static SQLITE_TEXTS: RwLock<BTreeMap<(usize, usize), &str>> = RwLock::new(BTreeMap::new());

/// A Postgres join that adds, as `v`, the items in each span of `requested`. A span is a range of a
/// collection's items, which are ordered by timestamp (in seconds) and id. The join uses three
/// index-only range scans: one for the span's first second, one for the seconds in between, and one
/// for its last second.
///
/// A single comparison of `(timestamp, id)` would be simpler, but Postgres would then scan all
/// items that have the span's last timestamp, even those beyond the span. After an import,
/// thousands of versions can share one timestamp. The subquery must not sort, or Postgres scans the
/// whole space for each span. The scans stay index-only unless the statement uses `is_shallow`,
/// which needs the table's rows.
macro_rules! postgres_span_items {
    () => {
"CROSS JOIN LATERAL (
        SELECT timestamp, id, always_shallow OR body IS NOT NULL AS is_shallow FROM versions
        WHERE space = requested.space AND collection = requested.collection
            AND timestamp = requested.from_time AND id >= requested.from_id
            AND id < CASE WHEN requested.from_time = requested.to_time THEN requested.to_id
                WHEN requested.from_time < requested.to_time THEN decode(repeat('ff', 33), 'hex')
                ELSE '' END
        UNION ALL
        SELECT timestamp, id, always_shallow OR body IS NOT NULL AS is_shallow FROM versions
        WHERE space = requested.space AND collection = requested.collection
            AND timestamp > requested.from_time AND timestamp < requested.to_time
        UNION ALL
        SELECT timestamp, id, always_shallow OR body IS NOT NULL AS is_shallow FROM versions
        WHERE space = requested.space AND collection = requested.collection
            AND timestamp = requested.to_time AND id < requested.to_id
            AND requested.from_time < requested.to_time
    ) v"
    };
}
pub(crate) use postgres_span_items;

/// The text of an SQL statement. The text never contains input values, because those are always
/// bound as parameters.
#[derive(Clone, Debug)]
pub(crate) enum Sql {
    /// Postgres syntax that [`SQLITE_REWRITES`] can translate.
    Portable(Cow<'static, str>),
    /// A separate text for each database. Both texts receive the same parameters and return the
    /// same columns. The SQLite text may have several statements, in place of a Postgres `WITH`
    /// that writes to several tables.
    PerDatabase {
        postgres: &'static str,
        sqlite: &'static str,
    },
}

impl Sql {
    /// A portable statement that was assembled from constants.
    pub(crate) fn generated(text: String) -> Sql {
        Sql::Portable(text.into())
    }

    pub(crate) fn for_postgres(self) -> SqlStr {
        match self {
            Sql::Portable(text) => to_sql_str(text),
            Sql::PerDatabase { postgres, .. } => postgres.into_sql_str(),
        }
    }

    pub(crate) fn for_sqlite(self) -> SqlStr {
        match self {
            Sql::Portable(Cow::Borrowed(text)) => translate_once(text, rewrite),
            Sql::Portable(text) => to_sql_str(rewrite(&text).into()),
            Sql::PerDatabase { sqlite, .. } => translate_once(sqlite, adapt_parameters),
        }
    }
}

fn translate_once(text: &'static str, translate: fn(&str) -> String) -> SqlStr {
    let key = (text.as_ptr().addr(), text.len());
    let cached = SQLITE_TEXTS.read().get(&key).copied();
    let insert = || {
        let mut translated = SQLITE_TEXTS.write();
        *translated
            .entry(key)
            .or_insert_with(|| translate(text).leak())
    };
    cached.unwrap_or_else(insert).into_sql_str()
}

/// Writes `$1` as `?1`. SQLite would take `$1` for a name, and number it by its first use.
fn adapt_parameters(text: &str) -> String {
    let mut pieces = text.split('$');
    let mut adapted = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let is_numbered = piece.starts_with(|first: char| first.is_ascii_digit());
        adapted.extend([if is_numbered { "?" } else { "$" }, piece]);
    }
    hide_parameters(&adapted)
}

/// Hides the parameters of limits and comparisons from SQLite's planner. The planner reads a bare
/// parameter, and then plans the statement again on each execution.
pub(crate) fn hide_parameters(text: &str) -> String {
    text.replace("LIMIT ?", "LIMIT +?").replace("= ?", "= +?")
}

fn rewrite(text: &str) -> String {
    let replace = |text: String, (postgres, sqlite): &(&str, &str)| text.replace(postgres, sqlite);
    let text = expand_same_id(&remove_postgres_sections(text));
    adapt_parameters(&SQLITE_REWRITES.iter().fold(text, replace))
}

/// Removes each `/*postgres*/` and the text that follows it, up to the next SQL comment.
fn remove_postgres_sections(text: &str) -> String {
    let mut pieces = text.split("/*postgres*/");
    let mut kept = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let section_end = piece.find("/*").unwrap_or(piece.len());
        kept.push_str(&piece[section_end..]);
    }
    kept
}

/// Replaces each `same_id(a, b)` with `a = (b)`. The Postgres schema defines that function to
/// compare two ids through an index on their first bytes. SQLite indexes whole ids.
fn expand_same_id(text: &str) -> String {
    let mut pieces = text.split("same_id(");
    let mut expanded = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        expanded.push_str(&piece.replacen(", ", " = (", 1));
    }
    expanded
}

fn to_sql_str(text: Cow<'static, str>) -> SqlStr {
    match text {
        Cow::Borrowed(text) => text.into_sql_str(),
        Cow::Owned(text) => AssertSqlSafe(text).into_sql_str(),
    }
}

impl From<&'static str> for Sql {
    fn from(text: &'static str) -> Sql {
        Sql::Portable(text.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_portable_statement_is_rewritten_only_for_sqlite() {
        let text =
            "SELECT 1 FROM a INNER JOIN b /*sqlite INDEXED BY c*/ WHERE id = ANY ($1) FOR UPDATE";
        assert_eq!(Sql::from(text).for_postgres().as_str(), text);
        assert_eq!(
            Sql::from(text).for_sqlite().as_str(),
            "SELECT 1 FROM a CROSS JOIN b INDEXED BY c WHERE id IN (SELECT unhex(value) FROM json_each(?1))"
        );
    }

    #[test]
    fn sqlite_omits_postgres_sections_and_uses_their_alternatives() {
        let text = "SELECT /*postgres*/a, /*end*/b FROM c WHERE /*postgres*/d/*sqlite e*/ AND f";
        assert_eq!(Sql::from(text).for_postgres().as_str(), text);
        assert_eq!(
            Sql::from(text).for_sqlite().as_str(),
            "SELECT b FROM c WHERE e AND f"
        );
    }

    #[test]
    fn sqlite_compares_whole_ids() {
        let text = "SELECT a, b FROM c WHERE same_id(a, b) OR same_id(c.d, $1) ORDER BY a, b";
        assert_eq!(
            Sql::from(text).for_sqlite().as_str(),
            "SELECT a, b FROM c WHERE a = (b) OR c.d = (?1) ORDER BY a, b"
        );
    }
}
