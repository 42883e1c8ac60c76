//! Parses bucket URLs (`s3://bucket/prefix`, `gs://…`, `az://…`) and custom endpoints.

use std::str::FromStr;

/// An object storage provider, identified by its API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloudProvider {
    /// Amazon S3 or a compatible service.
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage, which calls a bucket a container.
    Azure,
}

/// A parsed bucket URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketAddress {
    /// The provider, from the URL scheme.
    pub provider: CloudProvider,
    /// The bucket name.
    pub name: String,
    /// The key prefix, without a trailing `/`. May be empty.
    pub prefix: String,
}

/// An invalid bucket URL. The message omits the input, which may contain a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected s3://bucket, gs://bucket or az://container, optionally followed by /prefix")]
pub struct AddressError;

impl FromStr for BucketAddress {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let (scheme, rest) = text.split_once("://").ok_or(AddressError)?;
        let provider = match scheme {
            "s3" => CloudProvider::S3,
            "gs" => CloudProvider::Google,
            "az" => CloudProvider::Azure,
            _ => return Err(AddressError),
        };
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        // Reject a query string, because it would be silently ignored.
        if name.is_empty() || !name.chars().all(is_name_char) || prefix.contains(['?', '#']) {
            return Err(AddressError);
        }
        Ok(Self {
            provider,
            name: name.to_owned(),
            prefix: prefix.strip_suffix('/').unwrap_or(prefix).to_owned(),
        })
    }
}

/// A custom server URL: `https://host:port`, with an optional path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint(String);

/// An invalid endpoint URL. Like [`AddressError`], it omits the input.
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
    /// Whether the endpoint uses unencrypted HTTP.
    pub fn is_plaintext(&self) -> bool {
        self.0.starts_with("http://")
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// The URL for virtual-hosted addressing, with the bucket name as a subdomain.
    pub(super) fn virtual_hosted_url(&self, name: &str) -> String {
        self.0.replacen("://", &format!("://{name}."), 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn address(provider: CloudProvider, name: &str, prefix: &str) -> BucketAddress {
        BucketAddress {
            provider,
            name: name.to_owned(),
            prefix: prefix.to_owned(),
        }
    }

    #[test]
    fn address_parses_into_provider_name_and_prefix() {
        for (text, expected) in [
            ("s3://backup", address(CloudProvider::S3, "backup", "")),
            ("s3://backup/", address(CloudProvider::S3, "backup", "")),
            (
                "gs://my.backup/hosts/one/",
                address(CloudProvider::Google, "my.backup", "hosts/one"),
            ),
            (
                "az://back-up/h",
                address(CloudProvider::Azure, "back-up", "h"),
            ),
        ] {
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn invalid_address_is_rejected_without_being_echoed() {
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
    fn endpoint_must_be_an_http_url_without_credentials() {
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
        assert!(local.is_plaintext());
        assert_eq!(local.as_str(), "http://127.0.0.1:10000/account");
    }

    #[test]
    fn virtual_hosted_url_prepends_the_bucket_name() {
        let endpoint: Endpoint = "https://s3.example:9000".parse().unwrap();
        assert!(!endpoint.is_plaintext());
        assert_eq!(
            endpoint.virtual_hosted_url("backup"),
            "https://backup.s3.example:9000"
        );
    }

    proptest! {
        #[test]
        fn address_round_trips(
            name in "[a-z0-9][a-z0-9.-]{0,20}",
            prefix in "([a-z0-9%.]{1,8}(/[a-z0-9%.]{1,8}){0,3})?",
        ) {
            let read: BucketAddress = format!("s3://{name}/{prefix}").parse().unwrap();
            prop_assert_eq!(read, address(CloudProvider::S3, &name, &prefix));
        }
    }
}
