//! Trace export from a `holdfast serve` process to an OTLP receiver.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use testkit::eventually;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Identity, Server, ServerTlsConfig};
use tonic::{Request, Response, Status};

use crate::support::{LOG, Process, RunningHost, Tenant, holdfast};

#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<ExportTraceServiceRequest>>>);

#[async_trait::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.lock().push(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    /// Returns the collector and its port.
    fn start(server: Server) -> (Collector, u16) {
        let collector = Collector::default();
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let port = incoming.local_addr().unwrap().port();
        let service = TraceServiceServer::new(collector.clone());
        tokio::spawn(async move { server.serve_with_incoming(service, incoming).await });
        (collector, port)
    }

    fn spans(&self) -> Vec<Span> {
        let requests = self.0.lock().clone().into_iter();
        requests
            .flat_map(|request| request.resource_spans)
            .flat_map(|resource| resource.scope_spans)
            .flat_map(|scope| scope.spans)
            .collect()
    }

    /// The names from each span's root down to it, such as `receive/parse`.
    fn paths(&self) -> BTreeSet<String> {
        fn path(span: &Span, all: &[Span]) -> String {
            let is_parent = |other: &&Span| {
                other.span_id == span.parent_span_id && other.trace_id == span.trace_id
            };
            match all.iter().find(is_parent) {
                Some(parent) => format!("{}/{}", path(parent, all), span.name),
                None => span.name.clone(),
            }
        }
        let spans = self.spans();
        spans.iter().map(|span| path(span, &spans)).collect()
    }
}

/// Starts a host that exports to `endpoint` and trusts `ca.pem` in its folder, and writes a record.
async fn write_to_host(folder: &Path, endpoint: &str, ratio: &str) -> (RunningHost, Tenant) {
    let mut serve = holdfast(folder, "serve");
    serve.env("SSL_CERT_FILE", folder.join("ca.pem"));
    serve.env("OTEL_BSP_SCHEDULE_DELAY", "600000");
    let flags = [
        "--log-format=json",
        &format!("--tracing-otlp-endpoint={endpoint}"),
        &format!("--tracing-sample-ratio={ratio}"),
    ];
    let host = Process::spawn(serve, folder, &flags).until_serving();
    let tenant = Tenant::add(holdfast(folder, "carry add"));
    tenant.write(&host.url, "a secret body").await;
    (host, tenant)
}

fn log(folder: &Path) -> String {
    std::fs::read_to_string(folder.join(LOG)).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_write_path_is_exported_over_tls_at_shutdown_without_tenant_data() {
    let folder = tempfile::tempdir().unwrap();
    let key = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    std::fs::write(folder.path().join("ca.pem"), key.cert.pem()).unwrap();
    let identity = Identity::from_pem(key.cert.pem(), key.signing_key.serialize_pem());
    let server = Server::builder().tls_config(ServerTlsConfig::new().identity(identity));
    let (collector, port) = Collector::start(server.unwrap());
    let endpoint = format!("https://localhost:{port}");
    let (host, tenant) = write_to_host(folder.path(), &endpoint, "1").await;
    assert!(host.stop());

    let expected = [
        "flush",
        "flush/bucket",
        "flush/database",
        "handshake",
        "handshake/link",
        "open_space",
        "open_space/database",
        "receive",
        "receive/ack",
        "receive/commit",
        "receive/commit/group_commit",
        "receive/commit/group_commit/database",
        "receive/parse",
        "receive/verify",
    ];
    assert_eq!(collector.paths().into_iter().collect::<Vec<_>>(), expected);
    let allowed = "bytes commits method operation result versions";
    for span in collector.spans() {
        assert!(span.events.is_empty(), "{span:?}");
        for attribute in &span.attributes {
            assert!(
                allowed.split(' ').any(|key| key == attribute.key),
                "{span:?}"
            );
        }
    }
    let exported = format!("{:?}", collector.0.lock());
    assert!(exported.contains("service.version") && exported.contains("admitted"));
    for secret in [
        &tenant.space.id().to_string(),
        "did:",
        "127.0.0.1",
        "secret",
    ] {
        assert!(!exported.contains(secret), "{secret}");
    }
    let log = log(folder.path());
    assert!(log.contains("stopping") && !log.contains("span"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sample_ratio_decides_whether_traces_are_exported() {
    for (ratio, is_exported) in [("0", false), ("1", true)] {
        let folder = tempfile::tempdir().unwrap();
        let (collector, port) = Collector::start(Server::builder());
        let endpoint = format!("http://127.0.0.1:{port}");
        let (host, _) = write_to_host(folder.path(), &endpoint, ratio).await;
        assert!(host.stop());
        assert_eq!(!collector.spans().is_empty(), is_exported);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hanging_collector_affects_neither_writes_nor_shutdown() {
    let folder = tempfile::tempdir().unwrap();
    let hanging = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut serve = holdfast(folder.path(), "serve");
    // The queue overflows during the first write.
    serve.env("OTEL_BSP_MAX_QUEUE_SIZE", "2");
    serve.env("OTEL_EXPORTER_OTLP_TIMEOUT", "600000");
    let endpoint = format!("http://{}", hanging.local_addr().unwrap());
    let flags = [
        "--tracing-sample-ratio=1",
        "--tracing-otlp-endpoint",
        &endpoint,
    ];
    let host = Process::spawn(serve, folder.path(), &flags).until_serving();
    let tenant = Tenant::add(holdfast(folder.path(), "carry add"));
    tenant.write(&host.url, "one").await;
    tenant.write(&host.url, "two").await;
    assert_eq!(tenant.read(&host.url).await, "one,two");
    assert!(host.stop());
    assert!(log(folder.path()).contains("the last traces could not be exported"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreachable_collector_is_logged() {
    let folder = tempfile::tempdir().unwrap();
    let mut serve = holdfast(folder.path(), "serve");
    serve.env("OTEL_BSP_SCHEDULE_DELAY", "10");
    let flags = [
        "--tracing-sample-ratio=1",
        "--tracing-otlp-endpoint=http://127.0.0.1:1",
    ];
    let host = Process::spawn(serve, folder.path(), &flags).until_serving();
    let tenant = Tenant::add(holdfast(folder.path(), "carry add"));
    tenant.write(&host.url, "one").await;
    eventually!(log(folder.path()).contains("trace export failed"));
    assert!(host.stop());
    assert_eq!(log(folder.path()).matches("trace export failed").count(), 1);
}
