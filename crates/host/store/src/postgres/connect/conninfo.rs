//! libpq's connection strings (URLs and `keyword=value` pairs) and its `PG*` variables.
//!
//! A libpq URL is not a WHATWG URL: it can list several hosts, and `+` and `#` are literal. An
//! error names the parameter at fault, but never quotes its value, which may be a secret.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use crate::postgres::OpenError;

/// Which values of a parameter are supported.
enum Support {
    Any,
    Only(&'static [&'static str]),
    Never,
}
use Support::{Any, Never, Only};

/// Every parameter of libpq 18, with its environment variable.
#[rustfmt::skip]
const PARAMETERS: &[(&str, &str, Support)] = &[
    ("host", "PGHOST", Any),
    ("hostaddr", "PGHOSTADDR", Any),
    ("port", "PGPORT", Any),
    ("dbname", "PGDATABASE", Any),
    ("user", "PGUSER", Any),
    ("password", "PGPASSWORD", Any),
    ("passfile", "PGPASSFILE", Any),
    ("connect_timeout", "PGCONNECT_TIMEOUT", Any),
    ("options", "PGOPTIONS", Any),
    ("application_name", "PGAPPNAME", Any),
    ("fallback_application_name", "", Any),
    ("sslrootcert", "PGSSLROOTCERT", Any),
    ("sslcert", "PGSSLCERT", Any),
    ("sslkey", "PGSSLKEY", Any),
    ("sslmode", "PGSSLMODE", Only(&["disable", "allow", "prefer", "require", "verify-ca", "verify-full"])),
    ("target_session_attrs", "PGTARGETSESSIONATTRS", Only(&["any", "read-write", "primary"])),
    ("channel_binding", "PGCHANNELBINDING", Only(&["disable", "prefer"])),
    ("gssencmode", "PGGSSENCMODE", Only(&["disable", "prefer"])),
    ("client_encoding", "PGCLIENTENCODING", Only(&["UTF8", "utf8", "UTF-8", "utf-8"])),
    ("load_balance_hosts", "PGLOADBALANCEHOSTS", Only(&["disable"])),
    ("sslcertmode", "PGSSLCERTMODE", Only(&["allow"])),
    ("sslcompression", "PGSSLCOMPRESSION", Only(&["0"])),
    ("sslnegotiation", "PGSSLNEGOTIATION", Only(&["postgres"])),
    ("sslsni", "PGSSLSNI", Only(&["1"])),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION", Only(&["TLSv1.2", "TLSv1.3"])),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION", Only(&["TLSv1.3"])),
    ("min_protocol_version", "PGMINPROTOCOLVERSION", Only(&["3.0"])),
    ("max_protocol_version", "PGMAXPROTOCOLVERSION", Only(&["3.0"])),
    ("service", "PGSERVICE", Never),
    ("require_auth", "PGREQUIREAUTH", Never),
    ("requirepeer", "PGREQUIREPEER", Never),
    ("requiressl", "PGREQUIRESSL", Never),
    ("sslcrl", "PGSSLCRL", Never),
    ("sslcrldir", "PGSSLCRLDIR", Never),
    ("sslpassword", "", Never),
    ("sslkeylogfile", "", Never),
    ("krbsrvname", "PGKRBSRVNAME", Never),
    ("gsslib", "PGGSSLIB", Never),
    ("gssdelegation", "PGGSSDELEGATION", Never),
    ("keepalives", "", Never),
    ("keepalives_idle", "", Never),
    ("keepalives_interval", "", Never),
    ("keepalives_count", "", Never),
    ("tcp_user_timeout", "", Never),
    ("replication", "", Never),
    ("scram_client_key", "", Never),
    ("scram_server_key", "", Never),
    ("oauth_issuer", "", Never),
    ("oauth_client_id", "", Never),
    ("oauth_client_secret", "", Never),
    ("oauth_scope", "", Never),
];

/// The parameters of a libpq connection string, by name. Parsing has rejected any parameter or
/// value that Holdfast does not support.
pub(super) struct ConnInfo(BTreeMap<String, String>);

impl ConnInfo {
    /// Parses a connection string and fills in omitted parameters from the environment.
    pub(super) fn parse(text: &str) -> Result<ConnInfo, OpenError> {
        let mut values = pairs(text).ok_or(OpenError::Url)?;
        for (name, value) in &values {
            if PARAMETERS.iter().all(|(known, ..)| known != name) {
                // The error for an unknown parameter quotes its name. If the pair does not look
                // like a plain parameter, it may be part of a password that was not
                // percent-encoded, so report a malformed URL instead.
                let is_name = |c: char| c.is_ascii_alphabetic() || "_-[]".contains(c);
                if !name.chars().all(is_name) || value.contains('@') {
                    return Err(OpenError::Url);
                }
                let problem = "is not a libpq parameter; correct its spelling or remove it";
                return Err(invalid(name, problem));
            }
        }
        // Refuse the combination of `options` and PGOPTIONS, because libpq's behavior cannot be
        // reproduced: libpq would ignore PGOPTIONS, but sqlx always sends that variable's value.
        if values.contains_key("options") && variable("PGOPTIONS")?.is_some() {
            return Err(invalid("options", "conflicts with PGOPTIONS; set only one"));
        }
        for (name, variable_name, support) in PARAMETERS {
            if let Some(value) = values.get(*name) {
                check(name, name, value, support)?;
            } else if let Some(value) = variable(variable_name)? {
                check(name, variable_name, &value, support)?;
                values.insert((*name).to_owned(), value);
            }
        }
        Ok(ConnInfo(values))
    }

    /// A parameter's value. As in libpq, an empty value selects the default.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let value = self.0.get(name)?;
        (!value.is_empty()).then_some(value.as_str())
    }

    /// The elements of a comma-separated parameter.
    pub(super) fn list(&self, name: &str) -> Vec<&str> {
        self.get(name)
            .iter()
            .flat_map(|list| list.split(','))
            .collect()
    }
}

/// Whether a connection string contains a password. Returns false if it cannot be parsed.
pub fn has_password(text: &str) -> bool {
    pairs(text.trim()).is_some_and(|values| values.contains_key("password"))
}

pub(super) fn invalid(name: &str, problem: impl Into<String>) -> OpenError {
    OpenError::Parameter {
        name: name.to_owned(),
        problem: problem.into(),
    }
}

pub(super) fn variable(name: &str) -> Result<Option<String>, OpenError> {
    let value = std::env::var_os(name).map(|value| value.into_string());
    value
        .transpose()
        .map_err(|_| invalid(name, "must be UTF-8"))
}

/// Fails if `value` is not supported for the parameter `name`. The error names `source`, which is
/// the parameter or environment variable that supplied the value.
fn check(name: &str, source: &str, value: &str, support: &Support) -> Result<(), OpenError> {
    let problem = match support {
        Only(values) if !values.contains(&value) => {
            format!("has an unsupported value; use {}", values.join(" or "))
        }
        Never if !value.is_empty() => "is not supported; remove it".to_owned(),
        _ => return Ok(()),
    };
    let alternative = match name {
        "channel_binding" => {
            ", and authenticate the server with sslmode=verify-full&sslrootcert=system"
        }
        "sslpassword" => " and provide an unencrypted `sslkey`",
        "requiressl" => " and set `sslmode`",
        _ => "",
    };
    Err(invalid(source, problem + alternative))
}

fn pairs(text: &str) -> Option<BTreeMap<String, String>> {
    let values = match text.split_once("://") {
        Some(("postgres" | "postgresql", rest)) => url_pairs(rest)?,
        _ if text.is_empty() => return None,
        _ => keyword_pairs(text)?,
    };
    // A NUL would end the value early in the startup packet.
    let has_nul = values.values().any(|value| value.contains('\0'));
    (!has_nul).then_some(values)
}

/// Parses `[user[:password]@][host[:port][,...]][/dbname][?name=value[&...]]`.
fn url_pairs(url: &str) -> Option<BTreeMap<String, String>> {
    let login = url
        .split_once('@')
        .filter(|(login, _)| !login.contains('/'));
    let (login, rest) = login.unwrap_or(("", url));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (servers, dbname) = rest.split_once('/').unwrap_or((rest, ""));

    let mut hosts = Vec::new();
    let mut ports = Vec::new();
    for server in servers.split(',') {
        let (host, port) = match server.strip_prefix('[') {
            Some(ipv6) => match ipv6.split_once(']')? {
                ("", _) => return None,
                (host, "") => (host, ""),
                (host, port) => (host, port.strip_prefix(':')?),
            },
            None => server.split_once(':').unwrap_or((server, "")),
        };
        // An `@` in the host or a non-digit in the port usually means that the password contains an
        // `@` or a `/` that was not percent-encoded.
        if host.contains('@') || !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        hosts.push(host);
        ports.push(port);
    }

    let mut values = BTreeMap::new();
    for (name, value) in [
        ("user", user),
        ("password", password),
        ("host", &hosts.join(",")),
        ("port", &ports.join(",")),
        ("dbname", dbname),
    ] {
        if !value.is_empty() {
            values.insert(name.to_owned(), decode(value)?);
        }
    }

    for pair in query.split_terminator('&') {
        let (name, value) = match pair.split_once('=')? {
            // libpq accepts this JDBC spelling.
            ("ssl", "true") => ("sslmode", "require"),
            (_, value) if value.contains('=') => return None,
            pair => pair,
        };
        values.insert(decode(name)?, decode(value)?);
    }

    Some(values)
}

fn decode(text: &str) -> Option<String> {
    for escape in text.split('%').skip(1) {
        if !escape
            .get(..2)?
            .bytes()
            .all(|byte| byte.is_ascii_hexdigit())
        {
            return None;
        }
    }
    Some(percent_decode_str(text).decode_utf8().ok()?.into_owned())
}

/// Parses `name=value name = 'quoted \'value\''`.
fn keyword_pairs(mut text: &str) -> Option<BTreeMap<String, String>> {
    let mut values = BTreeMap::new();
    while !text.is_empty() {
        let (name, rest) = text.split_once('=')?;
        let rest = rest.trim_ascii_start();
        let quoted = rest.strip_prefix('\'');
        let mut chars = quoted.unwrap_or(rest).chars();
        let mut value = String::new();
        loop {
            match (chars.next(), quoted.is_some()) {
                (None, true) => return None,
                (None, false) | (Some('\''), true) => break,
                (Some(c), false) if c.is_ascii_whitespace() => break,
                (Some('\\'), _) => value.extend(chars.next()),
                (Some(c), _) => value.push(c),
            }
        }
        values.insert(name.trim_ascii().to_owned(), value);
        text = chars.as_str().trim_ascii_start();
    }
    Some(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_strings_in_the_formats_of_providers_are_accepted() {
        #[rustfmt::skip]
        let cases = [
            ("host=db.rds.amazonaws.com port=5432 sslmode=verify-full sslrootcert=/global-bundle.pem password=a#b?c", "password", "a#b?c"),
            ("postgresql://app:pw@/app?host=/cloudsql/project:region:db", "host", "/cloudsql/project:region:db"),
            ("sslmode=verify-ca sslrootcert=ca.pem sslcert=c.pem sslkey=k.pem hostaddr=10.0.0.3", "hostaddr", "10.0.0.3"),
            ("postgres://app%40db:pw@db.postgres.database.azure.com/app?sslmode=require", "user", "app@db"),
            ("postgresql://postgres.ref:pw@aws-0.pooler.supabase.com:5432/postgres", "user", "postgres.ref"),
            ("postgresql://app:pw@ep-1.neon.tech/app?sslmode=require&options=endpoint%3Dep-1", "options", "endpoint=ep-1"),
            ("postgresql://app:pw@cluster-rw.default:5432/app", "host", "cluster-rw.default"),
            ("postgres://[2001:db8::1]:5433,[::1]/app", "host", "2001:db8::1,::1"),
            ("postgres://[2001:db8::1]:5433,[::1]/app", "port", "5433,"),
        ];
        for (text, name, value) in cases {
            assert_eq!(ConnInfo::parse(text).unwrap().get(name), Some(value));
        }
    }

    #[test]
    fn a_malformed_string_is_refused_without_quoting_it() {
        for text in [
            "",
            "mysql://secret@host/db?a=b",
            "postgres://user:secret@host:port/db",
            "postgres://secret@[/db",
            "postgres://user:a@secret@host/db",
            "postgres://user:1/a?secret=b@host/db",
            "postgres://host/db?password=a&secret",
            "postgres://user:secret%00@host/db",
            "password=a secret host=b",
            "password='secret",
        ] {
            assert!(
                matches!(ConnInfo::parse(text), Err(OpenError::Url)),
                "{text}"
            );
        }
    }

    #[test]
    fn a_password_is_found_in_every_notation() {
        for (text, expected) in [
            ("postgres://user:se?cret@host/db", true),
            ("postgres://:secret@host/db", true),
            ("postgres://user@host/db?p%61ssword=secret", true),
            ("host=db password = secret", true),
            ("postgres://user@host:5432/db", false),
            ("", false),
        ] {
            assert_eq!(has_password(text), expected, "{text}");
        }
    }
}
