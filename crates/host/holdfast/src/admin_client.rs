//! The command line's client for the admin API.

use std::error::Error;
use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use reqwest::{Method, Response, StatusCode, header};
use serde::de::DeserializeOwned;

use server::admin_access::{self, ADDRESS_FILE, TOKEN_FILE, TokenError, local_address};
use server::config::Config;

const MAX_RESPONSE_BYTES: usize = 16 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Changes such as a flush wait for the bucket.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(300);
/// An export grows with the number of subscriptions, or with the size of an account.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

/// Why an admin API call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No host is listening and the data folder is not locked. This is the only error after which a
    /// command may work offline.
    #[error("no host is running {0}: start it, or check --data or --admin-url")]
    NoHost(String),
    /// The token is unavailable.
    #[error(transparent)]
    Token(#[from] TokenError),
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
        "the admin API at {0} rejected the token (401): check that --data, --host-key or \
         --admin-token-file is that of the running host, and that an operator's token has not expired. If a data folder's host is stopped, delete \
         its stale {ADDRESS_FILE}"
    )]
    Unauthorized(String),
    /// The host refused the request.
    #[error("{1} ({0})")]
    Refused(StatusCode, String),
    /// No valid response arrived. The request may still have taken effect.
    #[error("admin API request failed: {0}")]
    Failed(String),
}

/// Calls the admin API of one process.
pub struct AdminClient(Target);

enum Target {
    /// A data folder, and the file of a token to use instead of the folder's.
    Folder(PathBuf, Option<String>),
    Settings(Box<Config>),
    Url {
        url: String,
        token: String,
    },
}

impl AdminClient {
    /// Each call reads the address and token from the folder `data`.
    pub fn new(data: &Path) -> AdminClient {
        AdminClient(Target::Folder(data.to_owned(), None))
    }

    /// Calls `url`, such as `http://127.0.0.1:4442`.
    pub fn at(url: &str, token: &str) -> AdminClient {
        AdminClient(Target::Url {
            url: url.to_owned(),
            token: token.to_owned(),
        })
    }

    /// Calls `admin-url`, or else the local process that runs with these settings.
    pub fn from_config(config: &Config) -> AdminClient {
        if config.admin_url.is_none() && !config.is_stateless() {
            AdminClient(Target::Folder(
                config.data.clone(),
                config.admin_token_file.clone(),
            ))
        } else {
            AdminClient(Target::Settings(Box::new(config.clone())))
        }
    }

    /// Sends a GET request and parses the JSON response.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, CallError> {
        self.call(Method::GET, path, Vec::new()).await
    }

    /// Sends a request and parses the JSON response.
    pub async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<T, CallError> {
        serde_json::from_slice(&self.send(method, path, body).await?).map_err(request_failed)
    }

    /// Sends a request and returns the response body.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, CallError> {
        let timeout = if method.is_safe() {
            QUERY_TIMEOUT
        } else {
            CHANGE_TIMEOUT
        };
        read_body(self.request(method, path, body, timeout).await?).await
    }

    /// Sends a request and streams the response body, of any size, to `out`.
    ///
    /// # Errors
    /// [`CallError`]. Part of the body may have been written.
    pub async fn download(
        &self,
        method: Method,
        path: &str,
        mut out: impl Write,
    ) -> Result<(), CallError> {
        let request = self.request(method, path, Vec::new(), DOWNLOAD_TIMEOUT);
        let mut response = request.await?;
        while let Some(chunk) = response.chunk().await.map_err(request_failed)? {
            out.write_all(&chunk).map_err(request_failed)?;
        }
        out.flush().map_err(request_failed)
    }

    /// Returns the response if its status is a success.
    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        timeout: Duration,
    ) -> Result<Response, CallError> {
        let (url, token) = self.url_and_token()?;
        // HTTP_PROXY must never receive the token.
        let client = outbound::client_builder(&[])
            .map_err(request_failed)?
            .no_proxy();
        let client = client
            .connect_timeout(CONNECT_TIMEOUT)
            .build()
            .map_err(request_failed)?;
        let request = client
            .request(method, format!("{}{path}", url.trim_end_matches('/')))
            .bearer_auth(token)
            .header(header::CONTENT_TYPE, "application/json")
            .timeout(timeout)
            .body(body);
        let response = request.send().await.map_err(|error| {
            if error.is_connect() {
                self.not_listening(format!("{url}: {}", outbound::describe(&error)))
            } else {
                request_failed(error)
            }
        })?;
        match response.status() {
            status if status.is_success() => Ok(response),
            StatusCode::UNAUTHORIZED => Err(CallError::Unauthorized(url)),
            status => Err(CallError::Refused(
                status,
                String::from_utf8_lossy(&read_body(response).await?)
                    .trim()
                    .to_owned(),
            )),
        }
    }

    fn url_and_token(&self) -> Result<(String, String), CallError> {
        Ok(match &self.0 {
            Target::Folder(data, token_file) => {
                let Ok(address) = read(data.join(ADDRESS_FILE))?.parse::<SocketAddr>() else {
                    return Err(self.not_listening(format!("{ADDRESS_FILE} is missing or invalid")));
                };
                let token = match token_file {
                    Some(file) => admin_access::read_token(Path::new(file))?,
                    None => read(data.join(TOKEN_FILE))?,
                };
                (format!("http://{address}"), token)
            }
            Target::Settings(config) => {
                let url = match &config.admin_url {
                    None => format!("http://{}", local_address(config.admin_listen)),
                    Some(url) => url.clone(),
                };
                (url, admin_access::token(config)?)
            }
            Target::Url { url, token } => (url.clone(), token.clone()),
        })
    }

    fn not_listening(&self, cause: String) -> CallError {
        match &self.0 {
            // Only an unlocked data folder proves that the host is stopped; a failed connection
            // does not.
            Target::Folder(data, _) => match store::is_folder_locked(data) {
                Ok(false) => CallError::NoHost(format!("with the data folder {}", data.display())),
                Ok(true) => CallError::Unreachable(cause),
                Err(error) => CallError::File(data.clone(), error),
            },
            // Workers may run elsewhere. Their leases protect them from offline commands.
            Target::Settings(config) if config.admin_url.is_none() => {
                CallError::NoHost(format!("here ({cause})"))
            }
            _ => CallError::Failed(format!("{cause}; check --admin-url")),
        }
    }
}

async fn read_body(mut response: Response) -> Result<Vec<u8>, CallError> {
    let body = outbound::read_body(&mut response, MAX_RESPONSE_BYTES).await;
    let too_long = || CallError::Failed(format!("the response exceeds {MAX_RESPONSE_BYTES} bytes"));
    body.map_err(request_failed)?.ok_or_else(too_long)
}

/// A missing file counts as empty.
fn read(path: PathBuf) -> Result<String, CallError> {
    match std::fs::read_to_string(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(CallError::File(path, error)),
        text => Ok(text.unwrap_or_default().trim().to_owned()),
    }
}

fn request_failed(error: impl Error + 'static) -> CallError {
    CallError::Failed(outbound::describe(&error))
}
