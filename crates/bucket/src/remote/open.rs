//! A vendor's store, as `object_store` speaks with it.

use std::sync::Arc;

use object_store::StaticCredentialProvider;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential};
use object_store::azure::{AzureAccessKey, AzureCredential, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};

use super::requests::Connector;
use super::secret::{Provider, Reloader};
use super::{Access, Addressing, OpenError, RemoteBucket, Secret, requests};
use crate::error::told;
use crate::objects::Objects;

impl RemoteBucket {
    /// All of the vendor's bucket, what isn't below the prefix too.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open_store(&self) -> Result<Arc<dyn Objects>, OpenError> {
        match &self.access {
            Access::S3 {
                region,
                addressing,
                key,
            } => self.open_s3(region.as_deref(), *addressing, key.as_ref()),
            Access::Google { service_account } => self.open_google(service_account.as_ref()),
            Access::Azure { account, key } => {
                self.open_azure(account.as_ref().map(Secret::initial), key.as_ref())
            }
        }
    }

    fn open_s3(
        &self,
        region: Option<&str>,
        addressing: Addressing,
        key: Option<&(Secret, Secret)>,
    ) -> Result<Arc<dyn Objects>, OpenError> {
        let mut builder = AmazonS3Builder::from_env()
            .with_client_options(requests::options(self.allow_http))
            .with_http_connector(Connector::new(self.certificates.clone())?)
            .with_retry(requests::retries())
            .with_bucket_name(&self.name)
            .with_virtual_hosted_style_request(addressing == Addressing::VirtualHosted);
        if let Some(region) = region {
            builder = builder.with_region(region);
        }
        if let Some(endpoint) = &self.endpoint {
            let server = match addressing {
                Addressing::Path => endpoint.as_str().to_owned(),
                Addressing::VirtualHosted => endpoint.of_bucket(&self.name),
            };
            // Of the builder's two endpoints the one that is stronger, so that none in the
            // environment is stronger than this.
            builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, server);
        }
        if let Some((key_id, secret)) = key {
            // The builder's own key settings would add an unrelated session token from the environment.
            let credentials = Reloader::new([key_id, secret], |values| {
                // `object_store` panics on an invalid header value.
                if !values[0].bytes().all(|byte| byte.is_ascii_graphic()) {
                    return Err(OpenError::KeyId);
                }
                Ok(fixed(AwsCredential {
                    key_id: values[0].clone(),
                    secret_key: values[1].clone(),
                    token: None,
                }))
            })?;
            builder = builder.with_credentials(Arc::new(credentials));
        }
        Ok(Arc::new(builder.build().map_err(refused)?))
    }

    fn open_google(&self, service_account: Option<&Secret>) -> Result<Arc<dyn Objects>, OpenError> {
        // The builder refuses two keys, so the environment is only a fallback.
        let builder = match service_account {
            Some(key) => GoogleCloudStorageBuilder::new().with_service_account_key(key.initial()),
            None => GoogleCloudStorageBuilder::from_env(),
        };
        let mut builder = builder
            .with_client_options(requests::options(self.allow_http))
            .with_http_connector(Connector::new(self.certificates.clone())?)
            .with_retry(requests::retries())
            .with_bucket_name(&self.name);
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_base_url(endpoint.as_str());
        }
        // A store is the only way to get a token provider, so each reload builds one.
        let template = builder.clone();
        let credentials = if let Some(key) = service_account {
            Reloader::new([key], move |values| {
                let store = template
                    .clone()
                    .with_service_account_key(&values[0])
                    .build();
                // The underlying error may quote the key.
                Ok(Arc::clone(
                    store.map_err(|_| OpenError::ServiceAccount)?.credentials(),
                ))
            })?
        } else {
            let file = [
                GoogleConfigKey::ServiceAccount,
                GoogleConfigKey::ApplicationCredentials,
            ]
            .iter()
            .find_map(|key| Secret::from_file(builder.get_config_value(key)?).ok());
            Reloader::new(&file, move |_| {
                Ok(Arc::clone(
                    template.clone().build().map_err(refused)?.credentials(),
                ))
            })?
        };
        let builder = builder.with_credentials(Arc::new(credentials));
        Ok(Arc::new(builder.build().map_err(refused)?))
    }

    fn open_azure(
        &self,
        account: Option<&str>,
        key: Option<&Secret>,
    ) -> Result<Arc<dyn Objects>, OpenError> {
        let mut builder = MicrosoftAzureBuilder::from_env()
            .with_client_options(requests::options(self.allow_http))
            .with_http_connector(Connector::new(self.certificates.clone())?)
            .with_retry(requests::retries())
            .with_container_name(&self.name);
        if let Some(account) = account {
            builder = builder.with_account(account);
        }
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_endpoint(endpoint.as_str().to_owned());
        }
        if let Some(key) = key {
            let credentials = Reloader::new([key], |values| {
                let key = AzureAccessKey::try_new(&values[0]).map_err(|_| OpenError::AccessKey)?;
                Ok(fixed(AzureCredential::AccessKey(key)))
            })?;
            builder = builder.with_credentials(Arc::new(credentials));
        }
        Ok(Arc::new(builder.build().map_err(refused)?))
    }
}

fn fixed<C: std::fmt::Debug + Send + Sync + 'static>(credential: C) -> Provider<C> {
    Arc::new(StaticCredentialProvider::new(credential))
}

fn refused(error: object_store::Error) -> OpenError {
    OpenError::Refused(told(&error))
}
