//! Files over a connection: fetched from the host, and served to it until it has them.

use std::ops::Range;
use std::time::Duration;

use minca_record::files::NamedFile;
use thiserror::Error;

use super::{Connection, ConnectionError};
use crate::replica::Replica;
use crate::sync::NotFetched;

/// How often a host is asked whether it has a file by now.
const LOOK_AGAIN: Duration = Duration::from_secs(2);

/// Why a file wasn't fetched.
#[derive(Debug, Error)]
pub enum FetchError {
    /// The connection is of no more use, or it took too long.
    #[error(transparent)]
    Connection(#[from] ConnectionError),
    /// The host didn't give it. The connection goes on.
    #[error("cannot fetch the file from the host: {0}")]
    NotFetched(#[from] NotFetched),
}

impl Connection {
    /// Fetches the chunks of a file from the host, all or some of them, where they aren't here.
    /// `watch` is called after every message.
    ///
    /// # Errors
    /// [`FetchError`]. After [`ConnectionError::TimedOut`] it goes on while the connection is driven.
    pub async fn fetch_file(
        &mut self,
        replica: &mut Replica,
        named: NamedFile,
        chunks: Option<Range<u32>>,
        timeout: Duration,
        mut watch: impl FnMut(&Replica),
    ) -> Result<(), FetchError> {
        self.not_fetched = None;
        let node = self.node;
        let effects = replica.fetch_file(node, named, chunks);
        self.carry_out(effects);
        let is_over = |replica: &Replica| {
            watch(replica);
            !replica.sync().is_fetching(&node, &named.id)
        };
        self.drive(replica, timeout, is_over).await?;
        match self.not_fetched.take() {
            Some((file, why)) if file == named.id => Err(why.into()),
            _ => Ok(()),
        }
    }

    /// Serves the host until it has a file, which it is asked now and then. `watch` is called after
    /// every message.
    ///
    /// # Errors
    /// As [`drive`](Connection::drive); [`ConnectionError::TimedOut`] once the host asked for
    /// nothing of the file for so long.
    pub async fn serve_until_kept(
        &mut self,
        replica: &mut Replica,
        named: NamedFile,
        timeout: Duration,
        mut watch: impl FnMut(&Replica),
    ) -> Result<(), ConnectionError> {
        let node = self.node;
        let mut waited = Duration::ZERO;
        loop {
            let effects = replica.look_for_file(node, named);
            self.carry_out(effects);
            let served = replica.sync().chunks_served(&node, &named.id);
            let has_it = |replica: &Replica| {
                watch(replica);
                replica.sync().has_file(&node, &named.id)
            };
            match self.drive(replica, LOOK_AGAIN, has_it).await {
                Err(ConnectionError::TimedOut { standing, .. }) => {
                    waited += LOOK_AGAIN;
                    if replica.sync().chunks_served(&node, &named.id) > served {
                        waited = Duration::ZERO;
                    }
                    if waited >= timeout {
                        return Err(ConnectionError::TimedOut { waited, standing });
                    }
                }
                ended => return ended,
            }
        }
    }
}
