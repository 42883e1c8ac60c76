//! Translates a list statement into one that SQLite runs for each row of the list.
//!
//! `INSERT … SELECT` and `UPDATE … FROM` would make SQLite journal pages or fill a temporary table
//! on every execution. The translation therefore puts the parameters into such a statement.

use crate::sql::dialect::hide_parameters;
use crate::sql::list::{ListStatement, ROWS, Shape};

/// The statement's text for one row. The nth column is the parameter `?n`.
pub(super) fn text(statement: &ListStatement<'_>) -> &'static str {
    let shape = statement.shape();
    shape.sqlite.get_or_init(|| translate(shape))
}

fn translate(shape: &Shape) -> String {
    let columns = || shape.columns.iter().map(|(name, _)| *name).zip(1..);
    let parameters: Vec<_> = columns().map(|(_, number)| format!("?{number}")).collect();
    let parameters = parameters.join(", ");

    let mut text = shape.sql.clone().for_sqlite().as_str().to_owned();
    text = text.replace("IN (SELECT * FROM $rows)", &format!("= ({parameters})"));
    if text.starts_with("INSERT")
        && let Some((insert, select)) = text.split_once("SELECT *")
        && let Some((more, upsert)) = select.split_once(" FROM $rows")
    {
        let upsert = upsert.trim_start_matches(" WHERE true");
        text = format!("{insert}VALUES ({parameters}{more}){upsert}");
    } else if text.starts_with("UPDATE")
        && let Some((update, condition)) = text.split_once("FROM $rows")
        && condition.trim_start().starts_with("WHERE")
    {
        text = format!("{update}{condition}");
    }

    if text.contains(ROWS) {
        let row: Vec<_> = columns()
            .map(|(name, number)| format!("?{number} AS {name}"))
            .collect();
        return text.replace(ROWS, &format!("(SELECT {}) AS requested", row.join(", ")));
    }

    // A name may begin with a shorter one.
    let mut longest_first: Vec<_> = columns().collect();
    longest_first.sort_by_key(|(name, _)| std::cmp::Reverse(name.len()));
    for (name, number) in longest_first {
        text = text.replace(&format!("requested.{name}"), &format!("?{number}"));
    }
    hide_parameters(&text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::list::List;

    #[test]
    fn a_list_statement_gets_its_row_as_parameters() {
        let list = || {
            let list = List::of(&[(1_i64, 2_i64)]);
            list.with("id", |row| row.0).with("ids", |row| row.1)
        };
        for (statement, expected) in [
            (
                list().insert_into("t"),
                "INSERT INTO t (id, ids) VALUES (?1, ?2)",
            ),
            (
                list().delete_from("t"),
                "DELETE FROM t WHERE (id, ids) = (?1, ?2)",
            ),
            (
                list().statement(
                    "INSERT INTO t SELECT *, 3 FROM $rows WHERE true ON CONFLICT DO NOTHING",
                ),
                "INSERT INTO t VALUES (?1, ?2, 3) ON CONFLICT DO NOTHING",
            ),
            (
                list()
                    .statement("UPDATE t SET a = requested.ids FROM $rows WHERE b = requested.id"),
                "UPDATE t SET a = +?2  WHERE b = +?1",
            ),
            (
                list().statement("SELECT requested.id, a FROM $rows LEFT JOIN t"),
                "SELECT requested.id, a FROM (SELECT ?1 AS id, ?2 AS ids) AS requested LEFT JOIN t",
            ),
        ] {
            assert_eq!(text(&statement), expected);
        }
    }
}
