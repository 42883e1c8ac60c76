//! `holdfast admin`: manages the subscriptions and workers of a running host.

mod amounts;
mod cluster;
mod render;

use std::io::Write;

use anyhow::{Context, Result};
use api::admin::{
    AuditView, ClusterView, PaidUntilRequest, QuotaRequest, SpaceView, SubscriptionDetails,
    SubscriptionView, SuspendedView, WorkerView,
};
use api::hosting::SweepReport;
use clap::{Args, Subcommand};
use hyper::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::carry::admin_client;
use crate::config::{Config, ConfigArgs};
use amounts::Quota;
use render::Render;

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
        #[arg(value_name = "DATE", value_parser = amounts::parse_timestamp)]
        paid_until: u64,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// Suspend an account, a space or an IP address; its data is kept
    Suspend {
        /// An account or subscription DID, a space id or an IP address
        #[arg(value_name = "TARGET")]
        target: String,
        #[command(flatten)]
        config: ConfigArgs,
    },
    /// Lift the suspension of an account, a space or an IP address
    Resume {
        /// An account or subscription DID, a space id or an IP address
        #[arg(value_name = "TARGET")]
        target: String,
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

/// Runs the command against the admin API and writes the response to `out`.
///
/// # Errors
/// The request failed, or `out` cannot be written.
pub async fn run(args: &AdminArgs, config: &Config, out: &mut impl Write) -> Result<()> {
    let mut runner = CommandRunner {
        config,
        as_json: args.json,
        out,
    };
    match &args.command {
        AdminCommand::Cluster(_) => {
            let request = AdminRequest::new(Method::GET, "cluster".to_owned());
            runner.print_one::<ClusterView>(request).await
        }
        AdminCommand::Drain { worker, undo, .. } if *undo => {
            let request = AdminRequest::new(Method::DELETE, cluster::draining_path(worker));
            runner.print_one::<WorkerView>(request).await
        }
        AdminCommand::Drain { worker, .. } => runner.print(&cluster::drain(config, worker).await?),
        AdminCommand::Subscriptions(_) => {
            let after = |last: &SubscriptionView| format!("after={}", url_encode(&last.id));
            runner.print_list("subscriptions", after, usize::MAX).await
        }
        AdminCommand::Subscription { id, .. } => {
            let request =
                AdminRequest::new(Method::GET, format!("subscriptions/{}", url_encode(id)));
            runner.print_one::<SubscriptionDetails>(request).await
        }
        AdminCommand::Space { id, .. } => {
            let request = AdminRequest::new(Method::GET, format!("spaces/{}", url_encode(id)));
            runner.print_one::<SpaceView>(request).await
        }
        AdminCommand::Quota { id, quota, .. } => {
            let path = format!("subscriptions/{}/quota", url_encode(id));
            let request = match *quota {
                Quota::Default => AdminRequest::new(Method::DELETE, path),
                Quota::Bytes(bytes) => AdminRequest::put(path, &QuotaRequest { bytes })?,
            };
            runner.print_one::<SubscriptionView>(request).await
        }
        AdminCommand::PaidUntil { id, paid_until, .. } => {
            let path = format!("subscriptions/{}/paid-until", url_encode(id));
            let request = AdminRequest::put(
                path,
                &PaidUntilRequest {
                    paid_until: *paid_until,
                },
            )?;
            runner.print_one::<SubscriptionView>(request).await
        }
        AdminCommand::Suspend { target, .. } => {
            let request =
                AdminRequest::new(Method::PUT, format!("suspensions/{}", url_encode(target)));
            runner.print_one::<SuspendedView>(request).await
        }
        AdminCommand::Resume { target, .. } => {
            let request = AdminRequest::new(
                Method::DELETE,
                format!("suspensions/{}", url_encode(target)),
            );
            runner.print_one::<SuspendedView>(request).await
        }
        AdminCommand::Suspended(_) => {
            let after = |last: &SuspendedView| format!("after={}", url_encode(&last.id));
            runner.print_list("suspensions", after, usize::MAX).await
        }
        AdminCommand::Sweep(_) => {
            let request = AdminRequest::new(Method::POST, "sweep".to_owned());
            runner.print_one::<SweepReport>(request).await
        }
        AdminCommand::Audit { last, .. } => {
            let before = |last: &AuditView| format!("before={}", last.id);
            runner.print_list("audit", before, *last).await
        }
    }
}

/// A request to the admin API.
struct AdminRequest {
    method: Method,
    path: String,
    body: Vec<u8>,
}

impl AdminRequest {
    /// A request without a body. `path` is relative to `/admin`.
    fn new(method: Method, path: String) -> AdminRequest {
        AdminRequest {
            method,
            path: format!("/admin/{path}"),
            body: Vec::new(),
        }
    }

    fn put(path: String, body: &impl Serialize) -> Result<AdminRequest> {
        Ok(AdminRequest {
            body: serde_json::to_vec(body)?,
            ..AdminRequest::new(Method::PUT, path)
        })
    }
}

/// Percent-encodes a path segment or a query value.
fn url_encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Sends admin requests and prints the responses as text or JSON.
struct CommandRunner<'a, W> {
    config: &'a Config,
    as_json: bool,
    out: &'a mut W,
}

impl<W: Write> CommandRunner<'_, W> {
    /// Sends a request and prints its response.
    async fn print_one<T: DeserializeOwned + Serialize + Render>(
        &mut self,
        request: AdminRequest,
    ) -> Result<()> {
        let pending =
            admin_client(self.config).call::<T>(request.method, &request.path, request.body);
        let response = pending.await?;
        self.print(&response)
    }

    /// Prints up to `limit` items of a paginated list. `cursor` builds the next page's query from
    /// the last item of the current one.
    async fn print_list<T: DeserializeOwned + Serialize + Render>(
        &mut self,
        list: &str,
        cursor: impl Fn(&T) -> String,
        limit: usize,
    ) -> Result<()> {
        let mut path = format!("/admin/{list}");
        let mut remaining = limit;
        loop {
            let pending = admin_client(self.config).call::<Vec<T>>(Method::GET, &path, Vec::new());
            let page = pending.await?;
            for item in page.iter().take(remaining) {
                self.print(item)?;
            }
            remaining = remaining.saturating_sub(page.len());
            match page.last() {
                Some(last) if remaining > 0 => path = format!("/admin/{list}?{}", cursor(last)),
                _ => return Ok(()),
            }
        }
    }

    fn print(&mut self, response: &(impl Serialize + Render)) -> Result<()> {
        let text = match self.as_json {
            true => serde_json::to_string(response)?,
            false => response.render(),
        };
        writeln!(self.out, "{text}").context("cannot write to standard output")
    }
}
