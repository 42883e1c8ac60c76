//! Watches the host's disks, and exports the process's [`Symptoms`].

use std::path::PathBuf;
use std::time::Duration;

use instrumentation::{Evidence, Metric, Registry, Symptom, Symptoms};
use prometheus::IntGaugeVec;
use tokio_util::task::AbortOnDropHandle;

use crate::config::Config;
use crate::storage::volume::Volume;

const INTERVAL: Duration = Duration::from_secs(15);

pub(super) struct SymptomGauges(IntGaugeVec);

impl SymptomGauges {
    pub(super) fn register(registry: &Registry) -> prometheus::Result<SymptomGauges> {
        let gauges = IntGaugeVec::register(
            registry,
            "minca_host_setup_fault",
            "1 while this process sees signs of a fault in its set-up. `holdfast doctor` and the log \
             have the remedy.",
            &[("cause", &Symptom::ALL.map(Symptom::label))],
        );
        gauges.map(SymptomGauges)
    }

    /// Keeps the gauges current until the returned handle is dropped.
    pub(super) fn spawn(self, config: &Config, symptoms: Symptoms) -> AbortOnDropHandle<()> {
        let mut folders = Vec::new();
        if !config.is_stateless() {
            folders.push(config.data.clone());
        }
        if matches!(config.remote_bucket(), Ok(None)) {
            folders.push(config.bucket_folder());
        }

        AbortOnDropHandle::new(tokio::spawn(async move {
            loop {
                let folders = folders.clone();
                let is_full = tokio::task::spawn_blocking(move || is_any_nearly_full(&folders));
                symptoms.observe(Evidence(Symptom::FullDisk, is_full.await.unwrap_or(false)));

                let current = symptoms.current();
                for symptom in Symptom::ALL {
                    let gauge = self.0.with_label_values(&[symptom.label()]);
                    gauge.set(current.contains(&symptom).into());
                }
                tokio::time::sleep(INTERVAL).await;
            }
        }))
    }
}

fn is_any_nearly_full(folders: &[PathBuf]) -> bool {
    let mut volumes = folders.iter().filter_map(|folder| Volume::of(folder).ok()?);
    volumes.any(Volume::is_nearly_full)
}
