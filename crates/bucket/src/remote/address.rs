//! How a bucket is named: `s3://bucket/prefix`, `gs://…` and `az://…`.

use std::str::FromStr;

/// Who keeps the bucket, by the protocol it speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vendor {
    /// Amazon's S3, and whatever speaks its protocol.
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage, which calls a bucket a container.
    Azure,
}

/// Which bucket, and what its keys begin with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketAddress {
    /// Who keeps it.
    pub vendor: Vendor,
    /// Its name there.
    pub name: String,
    /// What comes before all keys, without a `/` at its end; empty for nothing.
    pub prefix: String,
}

/// What was given names no bucket. Doesn't quote it: there may be a password in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected s3://bucket, gs://bucket or az://container, optionally followed by /prefix")]
pub struct AddressError;

impl FromStr for BucketAddress {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let (scheme, rest) = text.split_once("://").ok_or(AddressError)?;
        let vendor = match scheme {
            "s3" => Vendor::S3,
            "gs" => Vendor::Google,
            "az" => Vendor::Azure,
            _ => return Err(AddressError),
        };
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        // A query is a mistake: none of it would be read.
        if name.is_empty() || !name.chars().all(is_name) || prefix.contains(['?', '#']) {
            return Err(AddressError);
        }
        Ok(Self {
            vendor,
            name: name.to_owned(),
            prefix: prefix.strip_suffix('/').unwrap_or(prefix).to_owned(),
        })
    }
}

/// Where a vendor's server is, if not where the vendor has it: `https://host:port`, and
/// a path behind it where there is one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint(String);

/// What was given is no server's address. Doesn't quote it, as [`AddressError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected https://host or http://host with an optional port and path, and without credentials"
)]
pub struct EndpointError;

impl FromStr for Endpoint {
    type Err = EndpointError;

    fn from_str(text: &str) -> Result<Self, EndpointError> {
        let (scheme, rest) = text.split_once("://").ok_or(EndpointError)?;
        let host = rest.split('/').next().unwrap_or_default();
        let is_plain = |c: char| c.is_ascii_graphic() && !matches!(c, '@' | '?' | '#');
        if !matches!(scheme, "https" | "http") || host.is_empty() || !rest.chars().all(is_plain) {
            return Err(EndpointError);
        }
        Ok(Self(text.trim_end_matches('/').to_owned()))
    }
}

impl Endpoint {
    /// Whether what is sent there can be read on the way.
    pub fn is_in_the_clear(&self) -> bool {
        self.0.starts_with("http://")
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// The same with the bucket's name before the host's: virtual-hosted addressing.
    pub(super) fn of_bucket(&self, name: &str) -> String {
        self.0.replacen("://", &format!("://{name}."), 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn address(vendor: Vendor, name: &str, prefix: &str) -> BucketAddress {
        BucketAddress {
            vendor,
            name: name.to_owned(),
            prefix: prefix.to_owned(),
        }
    }

    #[test]
    fn a_bucket_is_named_by_vendor_name_and_prefix() {
        for (text, expected) in [
            ("s3://backup", address(Vendor::S3, "backup", "")),
            ("s3://backup/", address(Vendor::S3, "backup", "")),
            (
                "gs://my.backup/hosts/one/",
                address(Vendor::Google, "my.backup", "hosts/one"),
            ),
            ("az://back-up/h", address(Vendor::Azure, "back-up", "h")),
        ] {
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn what_names_no_bucket_is_refused_without_being_quoted() {
        for text in [
            "",
            "backup",
            "s3:backup",
            "s3://",
            "s3:///prefix",
            "https://s3.example/backup",
            "s3://key:secret@backup",
            "s3://backup?region=eu",
            "s3://backup/prefix?region=eu",
        ] {
            let error = text.parse::<BucketAddress>().unwrap_err().to_string();
            assert!(!error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn an_endpoint_is_a_server_and_no_login() {
        for text in [
            "s3.example",
            "ftp://s3.example",
            "https://",
            "https:///path",
            "https://key:secret@s3.example",
            "https://s3.example?x=1",
            "https://s3 example",
        ] {
            assert_eq!(text.parse::<Endpoint>(), Err(EndpointError), "{text}");
        }
        let local: Endpoint = "http://127.0.0.1:10000/account/".parse().unwrap();
        assert!(local.is_in_the_clear());
        assert_eq!(local.as_str(), "http://127.0.0.1:10000/account");
    }

    #[test]
    fn a_virtual_hosted_bucket_comes_before_the_host() {
        let endpoint: Endpoint = "https://s3.example:9000".parse().unwrap();
        assert!(!endpoint.is_in_the_clear());
        assert_eq!(
            endpoint.of_bucket("backup"),
            "https://backup.s3.example:9000"
        );
    }

    proptest! {
        #[test]
        fn an_address_that_is_read_is_the_one_that_was_written(
            name in "[a-z0-9][a-z0-9.-]{0,20}",
            prefix in "([a-z0-9%.]{1,8}(/[a-z0-9%.]{1,8}){0,3})?",
        ) {
            let read: BucketAddress = format!("s3://{name}/{prefix}").parse().unwrap();
            prop_assert_eq!(read, address(Vendor::S3, &name, &prefix));
        }
    }
}
