//! `holdfast admin`: manages the subscriptions and workers of a running host.

mod amounts;
mod cluster;
mod told;

use std::io::Write;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{
    AuditView, ClusterView, PaidUntilRequest, QuotaRequest, SpaceView, SubscriptionDetails,
    SubscriptionView, SuspendedView, WorkerView,
};
use crate::carry::client;
use crate::config::{Config, ConfigArgs};
use amounts::Quota;
use api::hosting::SweepReport;
use told::Told;

/// Arguments of `holdfast admin`.
#[derive(Args)]
pub struct AdminArgs {
    #[command(subcommand)]
    command: AdminCommand,
    /// Print one JSON object per line
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand)]
enum AdminCommand {
    /// Show the workers with their versions, shards and load
    Cluster(ConfigArgs),
    /// Move a worker's shards to the other workers, and wait until it has none
    Drain {
        /// The worker's name, link address or id prefix
        worker: String,
        /// Return the worker to service instead
        #[arg(long)]
        undo: bool,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// List the subscriptions
    Subscriptions(ConfigArgs),
    /// Show a subscription and the state of its spaces
    Subscription {
        /// The subscription's DID, or the id of a space that pays for itself
        id: String,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// Show whether a space is hosted, and why
    Space {
        /// The space's id
        id: String,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// Set a subscription's storage quota
    Quota {
        /// The subscription's DID, or the id of a space that pays for itself
        id: String,
        /// A size such as 20GB or 1.5TiB, or `default` to remove the custom quota
        #[arg(value_name = "SIZE")]
        quota: Quota,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// Set the end of a subscription's paid period
    PaidUntil {
        /// The subscription's DID, or the id of a space that pays for itself
        id: String,
        /// The last paid day in UTC, such as 2027-03-31, or a time such as 2027-03-31T12:00:00Z
        #[arg(value_name = "DATE", value_parser = amounts::second)]
        at: u64,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// Suspend an account, a space or an IP address; its data is kept
    Suspend {
        /// An account or subscription DID, a space id or an IP address
        #[arg(value_name = "TARGET")]
        whom: String,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// Lift the suspension of an account, a space or an IP address
    Resume {
        /// An account or subscription DID, a space id or an IP address
        #[arg(value_name = "TARGET")]
        whom: String,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// List the suspended accounts, spaces and IP addresses
    Suspended(ConfigArgs),
    /// Clean up lapsed subscriptions now instead of at the next scheduled sweep
    Sweep(ConfigArgs),
    /// Show the audit log of changes, newest first
    Audit {
        /// Maximum number of entries
        #[arg(long, value_name = "COUNT", default_value_t = 50)]
        last: usize,
        #[command(flatten)]
        config: ConfigArgs,
    },
}

/// Asks the running host, and writes what it answers.
///
/// # Errors
/// What stands in the way, in words for the operator.
pub async fn run(args: &AdminArgs, config: &Config, out: &mut impl Write) -> Result<()> {
    let mut asking = Asking {
        config,
        as_json: args.json,
        out,
    };
    match &args.command {
        AdminCommand::Cluster(_) => {
            let call = Call::new(Method::GET, "cluster".to_owned());
            asking.one::<ClusterView>(call).await
        }
        AdminCommand::Drain { worker, undo, .. } if *undo => {
            let call = Call::new(Method::DELETE, cluster::draining_path(worker));
            asking.one::<WorkerView>(call).await
        }
        AdminCommand::Drain { worker, .. } => asking.tell(&cluster::drain(config, worker).await?),
        AdminCommand::Subscriptions(_) => {
            let after = |last: &SubscriptionView| format!("after={}", escaped(&last.id));
            asking.all("subscriptions", after, usize::MAX).await
        }
        AdminCommand::Subscription { id, .. } => {
            let call = Call::new(Method::GET, format!("subscriptions/{}", escaped(id)));
            asking.one::<SubscriptionDetails>(call).await
        }
        AdminCommand::Space { id, .. } => {
            let call = Call::new(Method::GET, format!("spaces/{}", escaped(id)));
            asking.one::<SpaceView>(call).await
        }
        AdminCommand::Quota { id, quota, .. } => {
            let path = format!("subscriptions/{}/quota", escaped(id));
            let call = match *quota {
                Quota::Default => Call::new(Method::DELETE, path),
                Quota::Bytes(bytes) => Call::put(path, &QuotaRequest { bytes })?,
            };
            asking.one::<SubscriptionView>(call).await
        }
        AdminCommand::PaidUntil { id, at, .. } => {
            let path = format!("subscriptions/{}/paid-until", escaped(id));
            let call = Call::put(path, &PaidUntilRequest { paid_until: *at })?;
            asking.one::<SubscriptionView>(call).await
        }
        AdminCommand::Suspend { whom, .. } => {
            let call = Call::new(Method::PUT, format!("suspensions/{}", escaped(whom)));
            asking.one::<SuspendedView>(call).await
        }
        AdminCommand::Resume { whom, .. } => {
            let call = Call::new(Method::DELETE, format!("suspensions/{}", escaped(whom)));
            asking.one::<SuspendedView>(call).await
        }
        AdminCommand::Suspended(_) => {
            let after = |last: &SuspendedView| format!("after={}", escaped(&last.id));
            asking.all("suspensions", after, usize::MAX).await
        }
        AdminCommand::Sweep(_) => {
            let call = Call::new(Method::POST, "sweep".to_owned());
            asking.one::<SweepReport>(call).await
        }
        AdminCommand::Audit { last, .. } => {
            let before = |last: &AuditView| format!("before={}", last.id);
            asking.all("audit", before, *last).await
        }
    }
}

/// One call of the host's.
struct Call {
    method: Method,
    path: String,
    body: Vec<u8>,
}

impl Call {
    /// A call without a body, at a path below `/admin`.
    fn new(method: Method, path: String) -> Call {
        Call {
            method,
            path: format!("/admin/{path}"),
            body: Vec::new(),
        }
    }

    fn put(path: String, body: &impl Serialize) -> Result<Call> {
        Ok(Call {
            body: serde_json::to_vec(body)?,
            ..Call::new(Method::PUT, path)
        })
    }
}

/// As a part of a path, or a value in a query.
fn escaped(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Asks, and tells the answers.
struct Asking<'a, W> {
    config: &'a Config,
    as_json: bool,
    out: &'a mut W,
}

impl<W: Write> Asking<'_, W> {
    /// Makes a call that is answered with one thing.
    async fn one<T: DeserializeOwned + Serialize + Told>(&mut self, call: Call) -> Result<()> {
        let asked = client(self.config).call::<T>(call.method, &call.path, call.body);
        let answer = asked.await?;
        self.tell(&answer)
    }

    /// Reads a list page by page, each from where `next` says that the last one ended: at most
    /// `most` things.
    async fn all<T: DeserializeOwned + Serialize + Told>(
        &mut self,
        list: &str,
        next: impl Fn(&T) -> String,
        most: usize,
    ) -> Result<()> {
        let mut path = format!("/admin/{list}");
        let mut left = most;
        loop {
            let asked = client(self.config).call::<Vec<T>>(Method::GET, &path, Vec::new());
            let page = asked.await?;
            for one in page.iter().take(left) {
                self.tell(one)?;
            }
            left = left.saturating_sub(page.len());
            match page.last() {
                Some(last) if left > 0 => path = format!("/admin/{list}?{}", next(last)),
                _ => return Ok(()),
            }
        }
    }

    fn tell(&mut self, answer: &(impl Serialize + Told)) -> Result<()> {
        let told = match self.as_json {
            true => serde_json::to_string(answer)?,
            false => answer.told(),
        };
        writeln!(self.out, "{told}").context("cannot write to standard output")
    }
}
