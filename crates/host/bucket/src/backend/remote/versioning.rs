//! Detects a bucket that keeps the earlier versions of its objects forever.

use std::error::Error;
use std::time::Duration;

use object_store::ObjectStoreExt;
use object_store::client::{HttpConnector, HttpRequest, HttpRequestBody};
use object_store::path::Path;
use object_store::signer::{SignedUrlOptions, Signer};

use super::http_client::{Connector, client_options};
use super::{ProviderConfig, RemoteBucket};
use crate::checks::PROBE_PREFIX;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

impl RemoteBucket {
    /// A warning for the operator if the bucket is versioned, unless a lifecycle rule is known to expire
    /// old versions. May write and delete one scratch object. `None` if that fails, and on Google, whose
    /// responses do not show whether versioning is on.
    pub async fn versioning_warning(&self) -> Option<String> {
        if matches!(self.provider, ProviderConfig::Google { .. })
            || !self.is_versioned().await.ok()?
        {
            return None;
        }
        let finding = match self.configuration("lifecycle").await {
            Ok(rules) if rules.split("</Rule>").any(expires_old_versions) => return None,
            Ok(_) => "no lifecycle rule expires old versions: add one",
            Err(_) => "its lifecycle rules cannot be read: check that one expires old versions",
        };
        Some(format!(
            "the bucket is versioned, and {finding}. Otherwise deleted data stays in the bucket, and a \
             limit on versions per object can stop all backups"
        ))
    }

    async fn is_versioned(&self) -> Result<bool> {
        if let Ok(versioning) = self.configuration("versioning").await {
            return Ok(versioning.contains("<Status>Enabled</Status>"));
        }
        // Without the permission to ask, a version id is the best evidence.
        let bucket = self.open()?;
        let key = format!(
            "{PROBE_PREFIX}/{:x}",
            getrandom::u64().map_err(|error| error.to_string())?
        );
        let written = bucket.store().put(&bucket.path(&key), "".into()).await?;
        bucket.delete(&key).await?;
        Ok(written.version.is_some_and(|version| version != "null"))
    }

    /// The configuration with this name, in XML, or an empty string if there is none. `object_store` has no
    /// such request, but can sign it.
    async fn configuration(&self, name: &str) -> Result<String> {
        let ProviderConfig::S3 {
            region,
            addressing,
            key,
        } = &self.provider
        else {
            return Err("only S3 is supported".into());
        };
        let s3 = self.open_s3(region.as_deref(), *addressing, key.as_ref())?;
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        let root = Path::default();
        let query = SignedUrlOptions::new().with_query([(name, "")]);
        let url = s3.signed_url_opts(
            request.method().clone(),
            &root,
            Duration::from_secs(60),
            &query,
        );
        *request.uri_mut() = url.await?.as_str().parse()?;
        let client =
            Connector::new(self.certificates.clone())?.connect(&client_options(self.allow_http))?;
        let response = client.execute(request).await?;
        match response.status().as_u16() {
            200 => Ok(String::from_utf8(
                response.into_body().bytes().await?.into(),
            )?),
            404 => Ok(String::new()),
            _ => Err("the request was refused".into()),
        }
    }
}

fn expires_old_versions(rule: &str) -> bool {
    rule.contains("<NoncurrentVersionExpiration>") && rule.contains("<Status>Enabled</Status>")
}
