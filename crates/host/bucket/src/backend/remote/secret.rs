//! Credentials and certificates that are reloaded when their files change.

use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use async_trait::async_trait;
use object_store::CredentialProvider;
use parking_lot::Mutex;

use super::OpenError;

/// A credential or certificate bundle, fixed or backed by a file. `Debug` hides the value.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    initial: String,
    file: Option<PathBuf>,
}

impl Secret {
    /// Reads the file now and again before every request, trimming whitespace.
    ///
    /// # Errors
    /// The file is unreadable or empty.
    pub fn from_file(path: impl Into<PathBuf>) -> io::Result<Self> {
        let path = path.into();
        Ok(Self {
            initial: non_empty(&std::fs::read_to_string(&path)?)?,
            file: Some(path),
        })
    }

    pub(super) fn initial(&self) -> &str {
        &self.initial
    }

    async fn current(&self) -> Result<String, String> {
        let Some(path) = &self.file else {
            return Ok(self.initial.clone());
        };
        let text = tokio::fs::read_to_string(path).await;
        text.and_then(|text| non_empty(&text))
            .map_err(|error| format!("{}: {error}", path.display()))
    }
}

fn non_empty(text: &str) -> io::Result<String> {
    match text.trim() {
        "" => Err(io::Error::other("the file is empty")),
        text => Ok(text.to_owned()),
    }
}

impl From<String> for Secret {
    fn from(initial: String) -> Self {
        Self {
            initial,
            file: None,
        }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Secret(redacted)")
    }
}

type Builder<T> = Box<dyn Fn(&[String]) -> Result<T, OpenError> + Send + Sync>;

/// A value that is rebuilt when its secrets change. An unusable file keeps the last good value.
pub(super) struct Reloader<T> {
    secrets: Vec<Secret>,
    build: Builder<T>,
    state: Mutex<State<T>>,
}

struct State<T> {
    /// The result of the last read. Errors are stored too, so that each is logged once.
    last_read: Result<Vec<String>, String>,
    value: T,
}

impl<T: Clone> Reloader<T> {
    /// `build` receives the values of `secrets`, in order.
    pub(super) fn new<'a>(
        secrets: impl IntoIterator<Item = &'a Secret>,
        build: impl Fn(&[String]) -> Result<T, OpenError> + Send + Sync + 'static,
    ) -> Result<Self, OpenError> {
        let secrets: Vec<Secret> = secrets.into_iter().cloned().collect();
        let values: Vec<String> = secrets
            .iter()
            .map(|secret| secret.initial.clone())
            .collect();
        let state = State {
            value: build(&values)?,
            last_read: Ok(values),
        };
        Ok(Self {
            secrets,
            build: Box::new(build),
            state: Mutex::new(state),
        })
    }

    pub(super) async fn get(&self) -> T {
        let reads = futures::future::join_all(self.secrets.iter().map(Secret::current)).await;
        let read: Result<Vec<String>, String> = reads.into_iter().collect();
        let mut state = self.state.lock();
        if state.last_read != read {
            state.last_read = read.clone();
            match read.and_then(|values| (self.build)(&values).map_err(|error| error.to_string())) {
                Ok(value) => {
                    tracing::info!("reloaded a bucket credential or CA file");
                    state.value = value;
                }
                Err(error) => tracing::warn!(
                    %error,
                    "cannot reload a bucket credential or CA file; keeping the previous value"
                ),
            }
        }
        state.value.clone()
    }
}

impl<T> fmt::Debug for Reloader<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Reloader").finish_non_exhaustive()
    }
}

pub(super) type Provider<C> = Arc<dyn CredentialProvider<Credential = C>>;

#[async_trait]
impl<C: 'static> CredentialProvider for Reloader<Provider<C>> {
    type Credential = C;

    async fn get_credential(&self) -> object_store::Result<Arc<C>> {
        self.get().await.get_credential().await
    }
}
