//! Logs on standard error, as text or JSON, and optional export of traces over OTLP.

pub mod metrics_server;

use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use instrumentation::SPAN_TARGET;
use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::tonic_types::transport::ClientTlsConfig;
use opentelemetry_otlp::{ExporterBuildError, WithExportConfig, WithTonicConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider, SpanData, SpanExporter};
use tracing::subscriber::SetGlobalDefaultError;
use tracing::{Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::{EnvFilter, Layer};

use crate::config::{LogConfig, LogFormat, TracingConfig};

/// How long an unreachable collector can delay the exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// Why logging or tracing could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The log filter is invalid.
    #[error("expected a log filter such as `info` or `warn,worker=debug`: {0}")]
    Filter(#[from] tracing_subscriber::filter::ParseError),
    /// The process already has a subscriber.
    #[error("logging is already initialized")]
    AlreadyInitialized(#[from] SetGlobalDefaultError),
    /// The exporter's settings are invalid.
    #[error("cannot export traces: {0}; check `tracing.otlp-endpoint` and any OTEL_ variables")]
    Exporter(#[from] ExporterBuildError),
}

/// Flushes queued spans when dropped, blocking for at most three seconds.
#[must_use = "dropping it stops the export of traces"]
pub struct Telemetry(Option<SdkTracerProvider>);

impl Drop for Telemetry {
    fn drop(&mut self) {
        if let Some(provider) = &self.0
            && let Err(error) = provider.shutdown_with_timeout(FLUSH_TIMEOUT)
        {
            tracing::warn!(%error, "the last traces could not be exported");
        }
    }
}

/// Sets up logs and traces, once per process. Trace export needs a multi-threaded Tokio runtime.
///
/// # Errors
/// [`TelemetryError`]. An unreachable collector is not an error.
pub fn init(log: &LogConfig, traces: &TracingConfig) -> Result<Telemetry, TelemetryError> {
    let endpoint = traces.otlp_endpoint.as_deref();
    let provider = endpoint.map(|endpoint| tracer_provider(endpoint, traces.sample_ratio));
    let provider = provider.transpose()?;
    let with_colours = std::io::stderr().is_terminal();
    let subscriber = subscriber(log, with_colours, std::io::stderr, provider.as_ref())?;
    tracing::subscriber::set_global_default(subscriber)?;
    Ok(Telemetry(provider))
}

/// Like [`init`], for a command: logs only errors, as text, and exports no traces.
///
/// # Errors
/// [`TelemetryError::AlreadyInitialized`].
pub fn init_errors_only() -> Result<(), TelemetryError> {
    let log = LogConfig {
        filter: "error".to_owned(),
        format: LogFormat::Text,
    };
    let with_colours = std::io::stderr().is_terminal();
    let subscriber = subscriber(&log, with_colours, std::io::stderr, None)?;
    Ok(tracing::subscriber::set_global_default(subscriber)?)
}

/// The subscriber that [`init`] installs, with logs going to `writer` and spans to `provider`.
pub fn subscriber<W>(
    log: &LogConfig,
    with_colours: bool,
    writer: W,
    provider: Option<&SdkTracerProvider>,
) -> Result<Box<dyn Subscriber + Send + Sync>, TelemetryError>
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let registry = tracing_subscriber::registry();
    let filter = EnvFilter::builder().parse(&log.filter)?;
    let logs = tracing_subscriber::fmt::layer()
        .with_ansi(with_colours)
        .with_writer(writer);
    let logs = match log.format {
        LogFormat::Text => logs.boxed(),
        LogFormat::Json => logs.json().flatten_event(true).boxed(),
    };
    let Some(provider) = provider else {
        return Ok(Box::new(registry.with(logs).with(filter)));
    };
    // Export only our own spans. Library spans and log events may contain tenant data.
    let spans = tracing_opentelemetry::layer()
        .with_tracer(provider.tracer("holdfast"))
        .with_location(false)
        .with_threads(false)
        .with_target(false)
        .with_tracked_inactivity(false)
        .with_context_activation(false)
        .with_filter(Targets::new().with_target(SPAN_TARGET, Level::TRACE));
    Ok(Box::new(
        registry.with(logs.with_filter(filter)).with(spans),
    ))
}

/// Connects lazily. A thread exports from a bounded queue, which drops spans when it is full.
fn tracer_provider(endpoint: &str, ratio: f64) -> Result<SdkTracerProvider, ExporterBuildError> {
    let exporter = opentelemetry_otlp::SpanExporter::builder()
        .with_tonic()
        .with_endpoint(endpoint)
        // Ignored for http URLs.
        .with_tls_config(ClientTlsConfig::new().trust_anchors(outbound::system_roots().roots))
        .build()?;
    let resource = Resource::builder()
        .with_service_name("holdfast")
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_attributes(sysinfo::System::host_name().map(|name| KeyValue::new("host.name", name)));
    Ok(SdkTracerProvider::builder()
        .with_sampler(Sampler::ParentBased(Box::new(Sampler::TraceIdRatioBased(
            ratio,
        ))))
        .with_resource(resource.build())
        .with_batch_exporter(LoggingExporter {
            inner: exporter,
            is_failing: AtomicBool::new(false),
        })
        .build())
}

/// Logs once when exports start to fail, and once when they recover.
#[derive(Debug)]
struct LoggingExporter {
    inner: opentelemetry_otlp::SpanExporter,
    is_failing: AtomicBool,
}

impl SpanExporter for LoggingExporter {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.inner.export(batch).await;
        let was_failing = self.is_failing.swap(result.is_err(), Ordering::Relaxed);
        match (&result, was_failing) {
            (Err(error), false) => tracing::warn!(
                %error,
                "trace export failed, so spans are dropped; check the collector and \
                 `tracing.otlp-endpoint`"
            ),
            (Ok(()), true) => tracing::info!("trace export recovered"),
            _ => {}
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}

/// The machine's host name, which in Kubernetes is the pod's name.
pub(crate) fn host_name() -> String {
    sysinfo::System::host_name().unwrap_or_default()
}
