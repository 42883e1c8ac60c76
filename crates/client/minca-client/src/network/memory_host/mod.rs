//! A simulated host for in-memory clients. It speaks the sync and mailbox protocols over in-process
//! pipes, so those clients run the same code as any other. It has no subscriptions and no limits.

mod mailbox;
#[cfg(test)]
pub(crate) mod pair;
pub(crate) mod socket;
pub(crate) mod space;

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Weak};

use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::derive::identity_key;
use minca_record::signing::SigningKey;
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tokio_tungstenite::tungstenite::http::Uri;

use mailbox::Mailbox;
use space::HostedSpace;

/// No real host can have this name (RFC 2606).
const NAME: &str = "in-memory.invalid";

const PIPE_BYTES: usize = 64 * 1024;

/// All in-memory clients of a process share one host, so that any of them can use another's invite.
static CURRENT: Mutex<Weak<MemoryHost>> = Mutex::new(Weak::new());

/// The simulated host. It lives for as long as any in-memory client does.
pub(crate) struct MemoryHost {
    key: SigningKey,
    spaces: Mutex<HashMap<ContentId, Arc<Mutex<HostedSpace>>>>,
    mailbox: Mailbox,
}

impl MemoryHost {
    /// Returns the process's host, and creates it if there is none.
    pub(crate) fn shared() -> Arc<MemoryHost> {
        let mut current = CURRENT.lock();
        if let Some(host) = current.upgrade() {
            return host;
        }
        let host = MemoryHost::new(0);
        *current = Arc::downgrade(&host);
        host
    }

    fn new(seed: u8) -> Arc<MemoryHost> {
        Arc::new(MemoryHost {
            // The key need not be secret, because no connection leaves the process.
            key: identity_key(&[seed; 32]),
            spaces: Mutex::default(),
            mailbox: Mailbox::default(),
        })
    }

    /// Returns the pinned URL of the sync endpoint.
    pub(crate) fn node(&self) -> String {
        format!("wss://{NAME}/peer#{}", self.key.did())
    }

    /// Starts to host a space, unless it is hosted.
    pub(crate) fn add_space(&self, constitution: &Constitution) {
        let create = || Arc::new(Mutex::new(HostedSpace::new(constitution, self.key.did())));
        self.spaces
            .lock()
            .entry(constitution.id())
            .or_insert_with(create);
    }

    /// Serves a connection to a space, or to the mailbox. Returns `None` if the connection fails.
    async fn serve(self: Arc<Self>, pipe: DuplexStream, space: Option<ContentId>) -> Option<()> {
        let socket = tokio_tungstenite::accept_async(pipe).await.ok()?;
        let Some(id) = space else {
            return self.mailbox.serve(socket).await;
        };
        let space = self.spaces.lock().get(&id).cloned();
        socket::serve(socket, &self.key, space.as_deref()).await
    }
}

/// Returns whether `uri` addresses the simulated host.
pub(crate) fn is_address(uri: &Uri) -> bool {
    uri.host() == Some(NAME)
}

/// Opens a pipe to the simulated host. A task on the caller's runtime serves the other end.
pub(crate) fn connect(uri: &Uri) -> io::Result<DuplexStream> {
    let Some(host) = CURRENT.lock().upgrade() else {
        let message = "this address works only in the process of its in-memory client";
        return Err(io::Error::new(io::ErrorKind::ConnectionRefused, message));
    };
    let url = reqwest::Url::parse(&uri.to_string()).map_err(io::Error::other)?;
    let space = url.query_pairs().find(|(name, _)| name == "space");
    let space = space.and_then(|(_, id)| ContentId::parse(&id).ok());
    #[cfg(test)]
    let host = pair::route(host, uri, space)?;
    let (client_end, host_end) = tokio::io::duplex(PIPE_BYTES);
    tokio::spawn(host.serve(host_end, space));
    Ok(client_end)
}
