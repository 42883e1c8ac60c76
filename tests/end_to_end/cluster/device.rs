//! A full client that redials until its operation completes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use minca_client::client::{ConnectError, Connection, ConnectionError, Options};
use minca_client::identity::Account;
use minca_client::identity::randomness::SystemRandomness;
use minca_client::replica::Replica;
use minca_client::space::Space;
use minca_client::storage::files::{SealedFile, content_length};
use minca_record::content_id::ContentId;
use minca_record::url::NodeUrl;
use minca_record::version::Version;

use super::TIMEOUT;
use crate::support::{new_device, replica};

/// Shorter than the real client's delay, so that more dials coincide with a takeover.
const REDIAL_DELAY: Duration = Duration::from_millis(300);

pub struct Device {
    pub replica: Replica,
    urls: Vec<NodeUrl>,
    connection: Option<Connection>,
}

impl Device {
    /// A device without versions. It dials `urls` in rotation, starting at index `first`.
    pub fn new(account: &Account, space: &Space, urls: &[NodeUrl], first: usize) -> Device {
        let mut urls = urls.to_vec();
        urls.rotate_left(first);
        let replica = new_device(account, space);
        Device {
            replica,
            urls,
            connection: None,
        }
    }

    /// Drops the connection. The next operation dials again.
    pub fn disconnect(&mut self) {
        self.connection = None;
    }

    /// Disconnects and adopts the keys of `space`, as if they came through the account's registry.
    pub fn adopt_keys(&mut self, space: &Space) {
        self.disconnect();
        let device = self.replica.device().clone();
        let old = std::mem::replace(&mut self.replica, replica(space, device.clone()));
        self.replica = Replica::new(
            space.clone(),
            device,
            old.into_store(),
            Box::new(SystemRandomness),
        );
    }

    pub fn versions(&self) -> BTreeSet<ContentId> {
        self.replica
            .store()
            .versions()
            .map(|version| version.id())
            .collect()
    }

    /// Redials until the host either admits the device or rejects it as a reader.
    async fn dial(&mut self) -> Result<Connection, ConnectError> {
        let started = Instant::now();
        loop {
            let opened =
                Connection::open(&self.urls[0], &mut self.replica, Options::default()).await;
            self.urls.rotate_left(1);
            match opened {
                Err(error) if !error.is_admission_denied() => {
                    assert!(started.elapsed() < TIMEOUT, "{error}")
                }
                verdict => return verdict,
            }
            tokio::time::sleep(REDIAL_DELAY).await;
        }
    }

    /// Pushes `versions`, and syncs until the host has them all and the device has all of `wanted`.
    pub async fn sync(&mut self, mut versions: &[Version], wanted: &BTreeSet<ContentId>) {
        loop {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => {
                    // Reconciliation uploads them.
                    versions = &[];
                    self.dial().await.expect("a member is admitted")
                }
            };
            let replica = &mut self.replica;
            let syncing = async {
                for version in versions {
                    connection.push(replica, version).await?;
                }
                connection.sync_until_level(replica, TIMEOUT).await?;
                let has_all =
                    |replica: &Replica| wanted.iter().all(|id| replica.store().contains(id));
                connection.drive(replica, TIMEOUT, has_all).await
            };
            match syncing.await {
                Ok(()) => return self.connection = Some(connection),
                Err(error @ ConnectionError::TimedOut { .. }) => panic!("sync is stuck: {error}"),
                Err(_) => tokio::time::sleep(REDIAL_DELAY).await,
            }
        }
    }

    /// Serves a file for about two seconds at most. Returns whether the host has it.
    pub async fn offer(&mut self, file: &SealedFile) -> bool {
        self.sync(&[], &BTreeSet::new()).await;
        let connection = self.connection.as_mut().unwrap();
        let served = connection
            .serve_until_stored(
                &mut self.replica,
                &[file.reference],
                Duration::from_secs(2),
                |_| {},
            )
            .await;
        if !matches!(served, Ok(()) | Err(ConnectionError::TimedOut { .. })) {
            self.connection = None;
        }
        served.is_ok()
    }

    /// Downloads and decrypts a file. `None` if the host did not deliver it.
    pub async fn download(&mut self, file: &SealedFile) -> Option<Vec<u8>> {
        self.sync(&[], &BTreeSet::new()).await;
        let mut connection = self.connection.take()?;
        if connection
            .fetch_file(&mut self.replica, file.reference, None, TIMEOUT, |_| {})
            .await
            .is_err()
        {
            connection.abort(&mut self.replica);
            return None;
        }
        self.connection = Some(connection);
        let range = 0..content_length(file.reference.size);
        let mut content = Vec::new();
        self.replica.read_file(file, &range, &mut content).unwrap();
        Some(content)
    }

    /// Asks for updates on the current connection, and asserts that the host ends it.
    pub async fn assert_disconnected(&mut self) {
        let mut connection = self.connection.take().unwrap();
        connection.send_hello(&mut self.replica);
        let end = connection
            .drive(&mut self.replica, TIMEOUT, |_| false)
            .await;
        assert!(
            !matches!(end, Err(ConnectionError::TimedOut { .. })),
            "a removed member stays connected"
        );
    }

    /// Asserts that the host serves nothing. An owner that has not seen the device before welcomes
    /// it, and closes the connection after its `who`.
    pub async fn assert_rejected(&mut self) {
        let versions = self.versions();
        if let Ok(connection) = self.dial().await {
            self.connection = Some(connection);
            self.assert_disconnected().await;
        }
        assert_eq!(self.versions(), versions, "a removed member was served");
    }
}
