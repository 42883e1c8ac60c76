//! Checks the workers of a cluster, and the links to them.

use std::sync::Arc;

use anyhow::{Result, ensure};
use server::roles::{connect_to_worker, link_credentials};
use server::shared_settings::SharedSettings;
use server::status::cluster_outages;

use super::{Finding, Storage};

impl Storage {
    /// A front-end must reach every worker. Workers do not connect to each other.
    pub(super) async fn cluster(self: Arc<Self>) -> Result<Finding> {
        let Some(database) = self
            .database
            .as_ref()
            .filter(|database| database.is_shared())
        else {
            return Ok(Finding::Ok("no shared database to check".to_owned()));
        };

        let snapshot = database.store().cluster_snapshot().await?;
        let workers = &snapshot.workers;
        if workers.is_empty() {
            ensure!(
                snapshot.shards.iter().all(Option::is_none),
                "a command such as `holdfast restore` holds shards, and no device is served: wait \
                 until it ends, then start the workers"
            );
            let text = "no worker is running: start one, or devices cannot sync";
            // The first start of any process writes a checkpoint.
            ensure!(database.store().watermark().await?.checkpoint == 0, text);
            return Ok(Finding::Warn(text.to_owned()));
        }

        let mut text = format!("running workers: {}", workers.len());
        if self.config.role.has_front() {
            let credentials = link_credentials(&self.config)?;
            let links = workers
                .iter()
                .map(|worker| connect_to_worker(&worker.info, &credentials));
            futures::future::try_join_all(links).await?;
            text += ", all reachable from here";
        }

        let outages = cluster_outages(database.store()).await;
        ensure!(
            outages.is_empty(),
            "{} See `holdfast admin cluster`",
            outages.join(" ")
        );

        let running = SharedSettings::of_running(database.store()).await?;
        let differing: Vec<_> = SharedSettings::new(&self.config)
            .differences(&running)
            .into_iter()
            .collect();
        if !differing.is_empty() {
            return Ok(Finding::Warn(format!(
                "{text}; running processes have other values for {}: unless a change is being \
                 rolled out, give all processes the same settings",
                differing.join(", ")
            )));
        }

        if let Some((_, fault)) = workers
            .iter()
            .find_map(|worker| snapshot.worker_fault(worker.info.id))
        {
            return Ok(Finding::Warn(format!(
                "{text}; one has a fault: {fault}. See `holdfast admin cluster`"
            )));
        }
        Ok(Finding::Ok(text))
    }
}
