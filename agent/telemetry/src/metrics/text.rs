//! The two Prometheus text formats.
//!
//! The library writes OpenMetrics. The classic format, which all versions of Prometheus and
//! promtool read, differs in the metadata lines of counters and has no units or end marker.

use std::fmt::{self, Write as _};

use prometheus_client::{encoding::text, registry::Registry};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// The classic text format, version 0.0.4.
    Classic,
    /// OpenMetrics 1.0.
    OpenMetrics,
}

impl Format {
    /// Selects the format from an HTTP `Accept` header. OpenMetrics is used only if the header
    /// names it.
    pub fn from_accept_header(accept: Option<&str>) -> Self {
        match accept {
            Some(accept) if accept.contains("application/openmetrics-text") => Self::OpenMetrics,
            _ => Self::Classic,
        }
    }

    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Classic => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

pub(super) fn encode(registry: &Registry, format: Format) -> Result<String, fmt::Error> {
    let mut open_metrics = String::new();
    text::encode(&mut open_metrics, registry)?;
    match format {
        Format::OpenMetrics => Ok(open_metrics),
        Format::Classic => to_classic(&open_metrics),
    }
}

/// Converts OpenMetrics text to the classic format, in which a counter's metadata lines use the
/// sample name with `_total`.
fn to_classic(open_metrics: &str) -> Result<String, fmt::Error> {
    let mut out = String::with_capacity(open_metrics.len());
    // HELP precedes TYPE, so it is buffered until the type is known.
    let mut help = None;
    for line in open_metrics.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            help = rest.split_once(' ');
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            let suffix = if kind == "counter" { "_total" } else { "" };
            if let Some((_, text)) = help.take() {
                writeln!(out, "# HELP {name}{suffix} {text}")?;
            }
            writeln!(out, "# TYPE {name}{suffix} {kind}")?;
        } else if !line.starts_with("# UNIT ") && line != "# EOF" {
            writeln!(out, "{line}")?;
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classic_format_adds_total_to_counter_metadata() {
        let open_metrics = "# HELP a_b Text of it\n# TYPE a_b counter\na_b_total{x=\"1\"} 2\n# HELP s_seconds T\n# TYPE s_seconds gauge\n# UNIT s_seconds seconds\ns_seconds 1.5\n# EOF\n";
        let expected = "# HELP a_b_total Text of it\n# TYPE a_b_total counter\na_b_total{x=\"1\"} 2\n# HELP s_seconds T\n# TYPE s_seconds gauge\ns_seconds 1.5\n";
        assert_eq!(to_classic(open_metrics).unwrap(), expected);
    }

    #[test]
    fn open_metrics_is_used_only_if_requested() {
        assert_eq!(Format::from_accept_header(None), Format::Classic);
        assert_eq!(Format::from_accept_header(Some("text/plain")), Format::Classic);
        assert_eq!(
            Format::from_accept_header(Some("application/openmetrics-text;version=1.0.0,text/plain;q=0.5")),
            Format::OpenMetrics
        );
    }
}
