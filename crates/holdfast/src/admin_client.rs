//! The command line's client for the admin API (see [`crate::admin`]).

use std::error::Error;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::{Method, StatusCode, header};
use serde::de::DeserializeOwned;

use crate::admin::{ADDRESS_FILE, TOKEN_FILE};

const MAX_RESPONSE_BYTES: usize = 16 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Changes such as a flush wait for the bucket.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(300);

/// Why an admin API call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No host is listening and the data folder is not locked. This is the only error after which a
    /// command may work offline.
    #[error("no host is running with the data folder {}: start it, or check --data", .0.display())]
    NoHost(PathBuf),
    /// A process holds the data folder but accepts no connections.
    #[error(
        "the data folder is in use, but the admin API is unreachable: {0}. Retry if the host is \
         starting or stopping, or run this command in the host's container"
    )]
    Unreachable(String),
    /// A file in the data folder is unreadable.
    #[error("cannot read {path}: {1}. Run this command as the host's user", path = .0.display())]
    File(PathBuf, io::Error),
    /// The server rejected the token.
    #[error(
        "the admin API at {0} rejected the token in {TOKEN_FILE} (401): check that --data names the \
         running host's folder. If this folder's host is stopped, delete its stale {ADDRESS_FILE}"
    )]
    Unauthorized(SocketAddr),
    /// The host refused the request.
    #[error("{1} ({0})")]
    Refused(StatusCode, String),
    /// No valid response arrived. The request may still have taken effect.
    #[error("admin API request failed: {0}")]
    Failed(String),
}

/// Calls the host that runs with a data folder.
pub struct AdminClient {
    data: PathBuf,
}

impl AdminClient {
    /// Each call reads the address and token from the folder `data`.
    pub fn new(data: &Path) -> AdminClient {
        AdminClient {
            data: data.to_owned(),
        }
    }

    /// Sends a request and parses the JSON response.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn call<T: DeserializeOwned>(
        self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<T, CallError> {
        serde_json::from_slice(&self.send(method, path, body).await?).map_err(failed)
    }

    /// Sends a request and returns the response body.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn send(
        self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, CallError> {
        let Ok(address) = self.read(ADDRESS_FILE)?.parse::<SocketAddr>() else {
            return Err(self.not_listening(format!("{ADDRESS_FILE} is missing or invalid")));
        };
        // HTTP_PROXY must never receive the token.
        let client = outbound::client_builder(&[]).map_err(failed)?.no_proxy();
        let client = client
            .connect_timeout(CONNECT_TIMEOUT)
            .build()
            .map_err(failed)?;
        let timeout = if method.is_safe() {
            QUERY_TIMEOUT
        } else {
            CHANGE_TIMEOUT
        };
        let request = client
            .request(method, format!("http://{address}{path}"))
            .bearer_auth(self.read(TOKEN_FILE)?)
            .header(header::CONTENT_TYPE, "application/json")
            .timeout(timeout)
            .body(body);
        let mut response = request
            .send()
            .await
            .map_err(|error| match error.is_connect() {
                true => self.not_listening(format!("{address}: {}", outbound::describe(&error))),
                false => failed(error),
            })?;
        let body = outbound::read_body(&mut response, MAX_RESPONSE_BYTES).await;
        let too_long =
            || CallError::Failed(format!("the response exceeds {MAX_RESPONSE_BYTES} bytes"));
        let body = body.map_err(failed)?.ok_or_else(too_long)?;
        match response.status() {
            status if status.is_success() => Ok(body),
            StatusCode::UNAUTHORIZED => Err(CallError::Unauthorized(address)),
            status => Err(CallError::Refused(
                status,
                String::from_utf8_lossy(&body).trim().to_owned(),
            )),
        }
    }

    /// Reads a file in the data folder. A missing file counts as empty.
    fn read(&self, name: &str) -> Result<String, CallError> {
        let path = self.data.join(name);
        match std::fs::read_to_string(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(CallError::File(path, error)),
            text => Ok(text.unwrap_or_default().trim().to_owned()),
        }
    }

    /// A failed connection does not prove that the host is stopped. A free lock does.
    fn not_listening(&self, cause: String) -> CallError {
        match store::is_folder_locked(&self.data) {
            Ok(false) => CallError::NoHost(self.data.clone()),
            Ok(true) => CallError::Unreachable(cause),
            Err(error) => CallError::File(self.data.clone(), error),
        }
    }
}

fn failed(error: impl Error + 'static) -> CallError {
    CallError::Failed(outbound::describe(&error))
}
