//! Translates SQLite errors into a cause and a remedy.
//!
//! The messages are fixed texts, because SQLite's own messages could reveal a path or a stored
//! value.

use rusqlite::{Error, ffi};

use crate::error::{StoreError, bad_column};
use crate::sql::backend::WriteError;

impl From<Error> for StoreError {
    fn from(error: Error) -> StoreError {
        match error {
            Error::SqliteFailure(error, _) | Error::SqlInputError { error, .. } => {
                describe_code(error.extended_code)
            }
            Error::InvalidColumnType(..)
            | Error::FromSqlConversionFailure(..)
            | Error::IntegralValueOutOfRange(..) => bad_column(),
            _ => describe_code(ffi::SQLITE_MISUSE),
        }
    }
}

impl From<Error> for WriteError {
    fn from(error: Error) -> WriteError {
        match error.sqlite_error().map(|error| error.extended_code) {
            Some(ffi::SQLITE_CONSTRAINT_UNIQUE | ffi::SQLITE_CONSTRAINT_PRIMARYKEY) => {
                WriteError::Rejected(WriteError::ALREADY_STORED)
            }
            Some(code) if code & 0xff == ffi::SQLITE_CONSTRAINT => {
                WriteError::Rejected(WriteError::VALUE_REJECTED)
            }
            _ => WriteError::Store(error.into()),
        }
    }
}

/// Translates an extended SQLite result code into an error with a cause and a remedy. The code's
/// low byte is the primary result code, and the next byte refines it.
/// See <https://sqlite.org/rescode.html>.
#[rustfmt::skip]
fn describe_code(code: i32) -> StoreError {
    use StoreError::{Aborted, Corrupt, Unavailable};
    let (kind, text): (fn(String) -> StoreError, _) = match (code & 0xff, code >> 8) {
        (1, _) => (Corrupt, "the schema does not match a statement"),
        (3 | 14, _) => (Unavailable, "SQLite cannot open its files; check that the data folder and its files are writable by this user, and the limits on open files and inodes"),
        (5 | 6, _) => (Unavailable, "the SQLite file is locked; stop the other program that is using it"),
        (7, _) | (10, 12) => (Unavailable, "SQLite is out of memory; raise the memory limit"),
        (8, 4) => (Unavailable, "the SQLite file was moved or deleted while open; put it back and restart the host"),
        (8, _) => (Unavailable, "the SQLite file is read-only; mount the volume read-write and make the data folder and its files writable by this user"),
        (10, 1 | 2) => (Unavailable, "reading the SQLite file failed; check the disk and the kernel log"),
        (10, 3..=6 | 19) => (Unavailable, "writing the SQLite file failed; check free space, disk quotas, the file size limit and the kernel log"),
        (10, 8 | 9 | 14 | 15 | 18 | 20 | 21) | (15, _) => (Unavailable, "SQLite cannot lock or map its files; put the data folder on a local file system"),
        (10, 25) => (Unavailable, "SQLite has no writable temporary directory; set TMPDIR to one"),
        (10, _) => (Unavailable, "SQLite got an I/O error; check the data folder's volume and the kernel log"),
        (11, _) => (Corrupt, "the SQLite file is corrupt (move it aside and run `holdfast restore`)"),
        (13, _) => (Unavailable, "the data folder's disk is full; free space or grow the volume"),
        (18, _) => (Aborted, "a value exceeds SQLite's size limit; report this as a bug"),
        (19, _) => (Corrupt, "a row violates a constraint"),
        (20, _) => (Corrupt, "a value has the wrong type"),
        (26, _) => (Corrupt, "the file is not a SQLite database (move it aside and run `holdfast restore`)"),
        _ => (Aborted, "SQLite reported an unexpected error; report this as a bug"),
    };
    kind(format!("{text} (SQLite code {code})"))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::Duration;

    use rusqlite::Connection;

    use super::*;

    fn fails(connection: &Connection, sql: &str) -> StoreError {
        connection.execute_batch(sql).unwrap_err().into()
    }

    #[test]
    fn errors_are_classified_and_contain_no_value() {
        let folder = tempfile::tempdir().unwrap();
        let open = |name: &str| Connection::open(folder.path().join(name));
        let one = open("secret.sqlite").unwrap();
        let other = open("secret.sqlite").unwrap();
        other.busy_timeout(Duration::ZERO).unwrap();
        let create = "CREATE TABLE facts (secret TEXT PRIMARY KEY CHECK (secret <> 'no')) STRICT";
        one.execute_batch(create).unwrap();

        let broken = fails(&one, "INSERT INTO facts VALUES ('no')");
        assert_matches!(broken, StoreError::Corrupt(_), "{broken}");
        let unknown = fails(&one, "SELECT 'secret' FROM none");
        assert_matches!(unknown, StoreError::Corrupt(_), "{unknown}");
        one.execute_batch("BEGIN IMMEDIATE").unwrap();
        let busy = fails(&other, "INSERT INTO facts VALUES ('secret')");
        assert_matches!(busy, StoreError::Unavailable(_), "{busy}");
        one.execute_batch("ROLLBACK").unwrap();
        one.pragma_update(None, "max_page_count", 4).unwrap();
        let full = fails(&one, "INSERT INTO facts VALUES (hex(zeroblob(99999)))");
        let read_only = fails(&one, "PRAGMA query_only = 1; DELETE FROM facts");
        let missing = open("secret/missing").unwrap_err().into();
        for (error, cause) in [
            (broken, "violates a constraint"),
            (unknown, "schema does not match"),
            (busy, "is locked; stop"),
            (full, "disk is full; free"),
            (read_only, "read-only; mount"),
            (missing, "cannot open its files; check"),
        ] {
            assert!(error.to_string().contains(cause), "{error}");
            assert!(!error.to_string().contains("secret"), "{error}");
        }
    }
}
