//! What a file takes of a host, over as many connections as that takes.

use std::ops::Range;
use std::time::Duration;

use anyhow::anyhow;

use super::file_progress::FileProgress;
use super::level::connect;
use super::syncing::draw;
use crate::client::redial::{Ended, Redial, sends_less_after};
use crate::client::{ConnectError, Connection, ConnectionError, FetchError};
use crate::entry::SpaceEntry;
use crate::files::SealedFile;
use crate::folder::MemberFolder;
use crate::randomness::SystemRandomness;
use crate::replica::Replica;
use crate::sync::Standing;

/// A fetch ends by itself once nothing comes.
const NO_END: Duration = Duration::from_secs(365 * 24 * 3600);

/// What is done with a host.
pub(super) enum Errand {
    /// Serve it a file until it has that.
    Serve,
    /// Fetch chunks of a file.
    Fetch(Range<u32>),
}

/// A host of a space.
pub(super) struct Host<'a> {
    pub(super) folder: &'a MemberFolder,
    pub(super) entry: &'a mut SpaceEntry,
    pub(super) node: &'a str,
}

impl Errand {
    /// Goes on over as many connections as it takes, until nothing moved for `timeout`.
    pub(super) async fn run(
        &self,
        host: Host<'_>,
        replica: &mut Replica,
        file: &SealedFile,
        timeout: Duration,
        progress: &mut FileProgress<'_>,
    ) -> anyhow::Result<()> {
        let mut redial = Redial::new();
        loop {
            let (ended, error) = match connect(host.folder, host.entry, host.node, replica).await {
                Err(error) => match error.downcast_ref() {
                    Some(ConnectError::Dial(why)) => (why.ended(), error),
                    _ => return Err(error),
                },
                Ok(mut connection) => {
                    redial.welcomed();
                    progress.go_on();
                    let done = self.carry_out(&mut connection, replica, file, timeout, progress);
                    match done.await {
                        Err(FetchError::Connection(
                            error @ (ConnectionError::Closed { .. } | ConnectionError::Broken(_)),
                        )) => (error.ended(), error.into()),
                        done => {
                            connection.close(replica).await;
                            return done.map_err(explained);
                        }
                    }
                }
            };
            let wait = redial.wait(ended, draw(&mut SystemRandomness)?);
            if ended == Ended::NodeRefused || progress.still_for() + wait > timeout {
                return Err(error);
            }
            if sends_less_after(ended) {
                replica.send_less();
            }
            progress.say(&format!(
                "{error}; reconnecting in {:.0} s",
                wait.as_secs_f64()
            ))?;
            tokio::time::sleep(wait).await;
        }
    }

    async fn carry_out(
        &self,
        connection: &mut Connection,
        replica: &mut Replica,
        file: &SealedFile,
        timeout: Duration,
        progress: &mut FileProgress<'_>,
    ) -> Result<(), FetchError> {
        let (node, named) = (connection.node(), file.named);
        match self {
            Errand::Serve => {
                let watch = |replica: &Replica| {
                    progress.show(replica.sync().chunks_served(&node, &named.id));
                };
                let serving = connection.serve_until_kept(replica, named, timeout, watch);
                Ok(serving.await?)
            }
            Errand::Fetch(chunks) => {
                let chunks = Some(chunks.clone());
                let watch = |replica: &Replica| {
                    progress.show(replica.sync().chunks_fetched(&node, &named.id));
                };
                let fetching = connection.fetch_file(replica, named, chunks, NO_END, watch);
                fetching.await
            }
        }
    }
}

/// Why a host was given up, in words for people.
fn explained(error: FetchError) -> anyhow::Error {
    let FetchError::Connection(ConnectionError::TimedOut { waited, standing }) = error else {
        return error.into();
    };
    let seconds = waited.as_secs();
    match standing {
        Standing::Unacknowledged(_) => {
            anyhow!("the host did not store the record within {seconds} s")
        }
        _ => anyhow!(
            "the host fetched no data for {seconds} s; the subscription may be over quota, see \
             `holdfast member host status`"
        ),
    }
}
