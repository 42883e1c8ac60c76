//! The files that libpq reads: certificates, the client key and the password file.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::conninfo::{ConnInfo, invalid};
use crate::postgres::OpenError;

/// The file that a parameter names, or else `default` in the home directory if it exists.
pub(super) fn locate(info: &ConnInfo, parameter: &str, default: &str) -> Option<PathBuf> {
    match info.get(parameter) {
        Some(path) => Some(path.into()),
        None => Some(std::env::home_dir()?.join(default)).filter(|path| path.exists()),
    }
}

pub(super) fn read(parameter: &str, path: &Path) -> Result<Vec<u8>, OpenError> {
    std::fs::read(path).map_err(|error| {
        let problem =
            format!("names a file that cannot be read: {error}; check its path and permissions");
        invalid(parameter, problem)
    })
}

/// Reads a secret file, unless every user can access it. Unlike libpq, this function allows access by the
/// file's group, because Kubernetes grants that to every mounted secret.
pub(super) fn read_secret(parameter: &str, path: &Path) -> Result<Vec<u8>, OpenError> {
    if path
        .metadata()
        .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o007 != 0)
    {
        let problem = "refers to a file that every user can access; run `chmod o=` on it, or \
                       mount it with `defaultMode: 0440`";
        return Err(invalid(parameter, problem));
    }
    read(parameter, path)
}

/// The password of the first line of a password file that matches host, port, database and user.
pub(super) fn find_password(file: &str, wanted: [&str; 4]) -> Option<String> {
    file.lines()
        .filter(|line| !line.starts_with('#'))
        .find_map(|mut line| {
            for value in wanted {
                let is_wildcard = line.starts_with("*:");
                // libpq also accepts unescaped colons in the field it is looking for, as in `::1`.
                let literal = line
                    .strip_prefix(value)
                    .and_then(|rest| rest.strip_prefix(':'));
                let (field, rest) = next_field(line);
                line = rest.filter(|_| is_wildcard || field == value).or(literal)?;
            }
            Some(next_field(line).0)
        })
}

/// Unescapes the first field. Also returns the text after its colon, if it has one.
fn next_field(line: &str) -> (String, Option<&str>) {
    let mut field = String::new();
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match c {
            ':' => return (field, Some(chars.as_str())),
            '\\' => field.push(chars.next().unwrap_or(c)),
            _ => field.push(c),
        }
    }
    (field, None)
}
