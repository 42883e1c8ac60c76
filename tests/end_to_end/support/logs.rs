//! Captures the log of an in-process host, and checks it for leaked tenant data.

use std::io::Write;

use parking_lot::Mutex;
pub use testkit::host_process::is_warning_or_error;
use tracing_subscriber::EnvFilter;

/// Captures the host's logs at every level. Excludes the client's WebSocket library and the test S3
/// server, which log payloads but are not part of a host. `h2` logs many lines per frame of the
/// link, which slows file transfers, and SQLite logs every statement at the trace level.
pub const LOG_FILTER: &str = "trace,h2=info,sqlx::query=debug,store::sqlite=debug,tungstenite=off,tokio_tungstenite=off,s3s=off,s3s_fs=off";

static CAPTURED: Mutex<Vec<u8>> = Mutex::new(Vec::new());

/// Asserts that neither the log nor the metrics contain any of `secrets`.
pub fn assert_no_secrets(secrets: &[String], logged: &str, metrics: &str) {
    for secret in secrets {
        assert!(secret.len() > 3);
        let line = logged.lines().find(|line| line.contains(secret.as_str()));
        assert_eq!(line, None, "a log line contains a secret");
        assert!(
            !metrics.contains(secret.as_str()),
            "a metric contains a secret"
        );
    }
}

/// Everything logged in this process so far.
pub fn captured_logs() -> String {
    String::from_utf8_lossy(&CAPTURED.lock()).into_owned()
}

/// Captures all logs of this process. nextest runs each test in its own process.
pub fn capture_logs() {
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(LOG_FILTER))
        .with_ansi(false)
        .with_writer(|| CaptureWriter)
        .finish();
    // Fails harmlessly if the test has already started another host.
    let _ = tracing::subscriber::set_global_default(subscriber);
}

struct CaptureWriter;

impl Write for CaptureWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        CAPTURED.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
