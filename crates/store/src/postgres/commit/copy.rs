//! Encodes rows for `COPY … FROM STDIN BINARY`, which costs the server less than half as much as an
//! `INSERT`.
//!
//! The format is a header, then each row as a column count and length-prefixed values, then a
//! trailer: <https://www.postgresql.org/docs/current/sql-copy.html>.

use sqlx::PgConnection;

const HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
/// The trailer, in place of a column count.
const END: i16 = -1;
/// The length that encodes NULL.
const NULL: i32 = -1;

/// A buffer of encoded rows.
pub(super) struct CopyBuffer {
    bytes: Vec<u8>,
}

impl CopyBuffer {
    pub(super) fn with_capacity(bytes: usize) -> CopyBuffer {
        let mut rows = CopyBuffer {
            bytes: Vec::with_capacity(bytes),
        };
        rows.bytes.extend_from_slice(HEADER);
        rows
    }

    /// Starts a row. The values of its columns must follow in order.
    pub(super) fn row(&mut self, columns: i16) -> &mut CopyBuffer {
        self.bytes.extend_from_slice(&columns.to_be_bytes());
        self
    }

    /// Appends a `bytea` or `text`. Values are far below the format's limit of 2 GiB; the server
    /// would reject a longer one.
    pub(super) fn value(&mut self, value: &[u8]) -> &mut CopyBuffer {
        let length = i32::try_from(value.len()).unwrap_or(i32::MAX);
        self.bytes.extend_from_slice(&length.to_be_bytes());
        self.bytes.extend_from_slice(value);
        self
    }

    /// Like [`CopyBuffer::value`], but `None` is NULL.
    pub(super) fn optional(&mut self, value: Option<&[u8]>) -> &mut CopyBuffer {
        match value {
            Some(value) => self.value(value),
            None => {
                self.bytes.extend_from_slice(&NULL.to_be_bytes());
                self
            }
        }
    }

    pub(super) fn integer(&mut self, value: i32) -> &mut CopyBuffer {
        self.value(&value.to_be_bytes())
    }

    pub(super) fn bigint(&mut self, value: i64) -> &mut CopyBuffer {
        self.value(&value.to_be_bytes())
    }

    pub(super) fn boolean(&mut self, value: bool) -> &mut CopyBuffer {
        self.value(&[u8::from(value)])
    }

    /// Sends the rows in two round trips. `statement` is `COPY table (columns) FROM STDIN BINARY`.
    pub(super) async fn copy(
        mut self,
        connection: &mut PgConnection,
        statement: &str,
    ) -> Result<(), sqlx::Error> {
        self.bytes.extend_from_slice(&END.to_be_bytes());
        let mut copy_in = connection.copy_in_raw(statement).await?;
        copy_in.send(self.bytes).await?;
        copy_in.finish().await?;
        Ok(())
    }
}
