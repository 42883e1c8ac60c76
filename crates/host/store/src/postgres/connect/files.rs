//! The files that libpq reads: certificates, the client key and the password file.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::conninfo::{ConnInfo, invalid};
use crate::postgres::OpenError;

/// Returns the path that the connection parameter `parameter` gives. If the parameter is not set,
/// returns the path `default` under the home directory, or `None` if that file does not exist.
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

/// Reads a file that holds a secret. Fails if the file is accessible to all users. Unlike libpq,
/// this function accepts a file that its group can access, because Kubernetes grants group access
/// to every mounted secret.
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

/// Searches `file`, the contents of a `.pgpass` file, and returns the password on the first line
/// that matches `wanted`. `wanted` has the host, the port, the database and the user.
pub(super) fn find_password(file: &str, wanted: [&str; 4]) -> Option<String> {
    file.lines()
        .filter(|line| !line.starts_with('#'))
        .find_map(|mut line| {
            for value in wanted {
                let is_wildcard = line.starts_with("*:");
                // libpq also matches a field that has unescaped colons, such as the host `::1`, if
                // the line continues with exactly the wanted value.
                let literal = line
                    .strip_prefix(value)
                    .and_then(|rest| rest.strip_prefix(':'));
                let (field, rest) = next_field(line);
                line = rest.filter(|_| is_wildcard || field == value).or(literal)?;
            }
            Some(next_field(line).0)
        })
}

/// Splits a line of a `.pgpass` file at its first unescaped colon. Returns the unescaped first
/// field, and the rest of the line, which is `None` if there is no such colon.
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
