//! Tests of the text and JSON log formats and of the log filter.

use std::io::Write;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;
use server::config::{LogConfig, LogFormat};
use server::telemetry::{TelemetryError, init, subscriber};

#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<u8>>>);

impl Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

fn config(format: LogFormat, filter: &str) -> LogConfig {
    LogConfig {
        format,
        filter: filter.to_owned(),
    }
}

fn logged(format: LogFormat, filter: &str) -> String {
    let lines = Lines::default();
    let writer = lines.clone();
    let subscriber =
        subscriber(&config(format, filter), false, move || writer.clone(), None).unwrap();
    tracing::subscriber::with_default(subscriber, || {
        tracing::info!(count = 3, "committed");
        tracing::debug!("in detail");
        tracing::warn!(target: "loud", "from elsewhere");
    });
    let bytes = lines.0.lock().clone();
    String::from_utf8(bytes).unwrap()
}

#[test]
fn text_format_writes_plain_lines() {
    let text = logged(LogFormat::Text, "info");
    let lines: Vec<_> = text.lines().collect();
    assert_eq!(lines.len(), 2, "{text}");
    assert!(
        lines[0].contains("INFO") && lines[0].contains("committed") && lines[0].contains("count=3")
    );
    assert!(!text.contains('\u{1b}'), "colours in {text:?}");
}

#[test]
fn json_format_writes_one_object_per_line() {
    let text = logged(LogFormat::Json, "info");
    let lines: Vec<Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(lines.len(), 2);
    assert_eq!(lines[0]["message"], "committed");
    assert_eq!(lines[0]["count"], 3);
    assert_eq!(lines[0]["level"], "INFO");
    assert_eq!(lines[1]["target"], "loud");
}

#[test]
fn the_filter_selects_by_target_and_level() {
    let text = logged(LogFormat::Text, "off,loud=warn");
    assert!(
        text.contains("from elsewhere") && !text.contains("committed"),
        "{text}"
    );
    let text = logged(LogFormat::Text, "debug");
    assert!(text.contains("in detail"), "{text}");
}

#[test]
fn an_invalid_filter_is_an_error() {
    let result = subscriber(
        &config(LogFormat::Text, "info,worker=loud"),
        false,
        std::io::stderr,
        None,
    );
    assert!(matches!(result, Err(TelemetryError::Filter(_))));
}

#[test]
fn logging_is_set_up_once() {
    let traces = server::config::Config::default().tracing;
    let _telemetry = init(&config(LogFormat::Text, "error"), &traces).unwrap();
    let again = init(&config(LogFormat::Json, "error"), &traces);
    assert!(matches!(again, Err(TelemetryError::AlreadyInitialized(_))));
}
