//! Inserts a list with `COPY … FROM STDIN BINARY`.
//!
//! The format is a header, then each row as a column count and length-prefixed values, then a
//! trailer: <https://www.postgresql.org/docs/current/sql-copy.html>.

use sqlx::PgConnection;

use super::query::as_int32;
use crate::sql::list::{ListStatement, names};
use crate::sql::param::{SqlType, Value};

const HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
/// The value that ends the `COPY` data. It is written where the next row's column count would be.
const END: i16 = -1;
/// The length that encodes NULL.
const NULL: i32 = -1;

/// Inserts the rows of `list` into `table`. A `COPY` takes two round trips.
pub(super) async fn insert(
    connection: &mut PgConnection,
    table: &str,
    list: &ListStatement<'_>,
) -> Result<(), sqlx::Error> {
    let columns = i16::try_from(list.columns.len()).unwrap_or(i16::MAX);
    let mut bytes = HEADER.to_vec();
    for row in 0..list.len {
        bytes.extend(columns.to_be_bytes());
        for column in &list.columns {
            encode(&mut bytes, column.sql_type, &column.value(row));
        }
    }
    bytes.extend(END.to_be_bytes());
    let statement = format!("COPY {table} ({}) FROM STDIN BINARY", names(&list.columns));
    let mut copy_in = connection.copy_in_raw(&statement).await?;
    copy_in.send(bytes).await?;
    copy_in.finish().await.map(drop)
}

fn encode(bytes: &mut Vec<u8>, sql_type: SqlType, value: &Value<'_>) {
    // Values are far below the format's limit of 2 GiB; the server would reject a longer one.
    let mut append = |value: &[u8]| {
        bytes.extend(i32::try_from(value.len()).unwrap_or(i32::MAX).to_be_bytes());
        bytes.extend_from_slice(value);
    };
    match (value, sql_type) {
        (Value::Null, _) => bytes.extend(NULL.to_be_bytes()),
        (Value::Bool(value), _) => append(&[u8::from(*value)]),
        (Value::Integer(_), SqlType::Int32) => append(&as_int32(value).unwrap_or(0).to_be_bytes()),
        (Value::Integer(value), _) => append(&value.to_be_bytes()),
        (Value::Text(text), _) => append(text.as_bytes()),
        (Value::Bytes(value), _) => append(value),
    }
}
