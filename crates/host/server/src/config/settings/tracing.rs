//! The table `[tracing]`: export of traces over OTLP.

use axum::http::Uri;

table! {
    /// Trace export.
    TracingConfig in "tracing." {
        /// OpenTelemetry collector that receives traces over OTLP/gRPC, such as
        /// http://collector:4317. Set request headers with OTEL_EXPORTER_OTLP_HEADERS [default:
        /// none]
        #[arg(value_name = "URL", value_parser = endpoint)]
        pub otlp_endpoint: Option<String>,

        /// Fraction of traces to export, from 0 to 1
        #[arg(value_name = "RATIO", default_value = "0.01", value_parser = ratio)]
        pub sample_ratio: f64,
    }
}

/// The parser rejects NaN.
impl Eq for TracingConfig {}

fn endpoint(text: &str) -> Result<String, &'static str> {
    let is_valid = text.parse::<Uri>().is_ok_and(|uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.host().is_some_and(|host| !host.is_empty())
            && uri.path_and_query().is_none_or(|path| path == "/")
            && !text.contains('@')
    });
    is_valid.then(|| text.to_owned()).ok_or(
        "expected the http or https URL of an OTLP/gRPC receiver, without a path or credentials, \
         such as http://collector:4317",
    )
}

fn ratio(text: &str) -> Result<f64, &'static str> {
    let ratio = text
        .parse()
        .ok()
        .filter(|ratio| (0.0..=1.0).contains(ratio));
    ratio.ok_or("expected a number from 0 to 1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_endpoints_and_ratios_are_rejected() {
        for valid in ["http://collector:4317", "https://[::1]/"] {
            assert_eq!(endpoint(valid).as_deref(), Ok(valid));
        }
        for invalid in ["a:4317", "grpc://a", "http://a/v1/traces", "http://u:p@a"] {
            assert!(endpoint(invalid).is_err(), "{invalid}");
        }
        assert_eq!(["0", "0.5", "1"].map(ratio), [0.0, 0.5, 1.0].map(Ok));
        for invalid in ["-0.1", "1.1", "NaN", "5%"] {
            assert!(ratio(invalid).is_err(), "{invalid}");
        }
    }
}
