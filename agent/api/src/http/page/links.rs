//! Renders one latency histogram per backplane link.
//!
//! All histograms share one scale and mark the heartbeat interval and the lease duration. Latencies
//! near the lease duration can make the lease expire.

use crate::{html::Html, status::StatusReport};
use baton_telemetry::{
    histogram::{BUCKETS, Log2Histogram},
    metrics::{LinkMetrics, MetricsSnapshot},
};
use baton_types::ids::Nanos;

/// The scale starts at 2^10 ns (about 1 µs) and has one column per bucket.
const FIRST_BUCKET: usize = 10;
const COLUMN_WIDTH: usize = 8;
const WIDTH: usize = (BUCKETS - FIRST_BUCKET) * COLUMN_WIDTH;
const HEIGHT: usize = 30;

pub(super) fn render(report: &StatusReport, metrics: &MetricsSnapshot) -> Html {
    let mut out = Html::default();
    out.raw("<h2>Heartbeats</h2><div class=\"plots\">");
    for peer in &metrics.peers {
        let devices = report.voters.iter().find(|v| v.name == peer.name).map_or(&[][..], |v| &v.links);
        for (number, link) in peer.links.iter().enumerate() {
            let device = devices.get(number).map_or("", |l| &*l.device);
            plot(&mut out, report, &peer.name, device, link);
        }
    }
    out.raw("</div><p class=\"key\"><i class=\"rtt\"></i>Round-trip time <i class=\"gap\"></i>");
    out.raw("Time between heartbeats. Counted since the agent started; both axes are logarithmic. ");
    out.raw("Dashed lines: the heartbeat interval (").duration(report.interval_ns).raw(") and the lease (");
    out.duration(report.lease_ns).raw("). The lease expires if no heartbeat is acknowledged for that long.</p>");
    out
}

fn plot(out: &mut Html, report: &StatusReport, peer: &str, device: &str, link: &LinkMetrics) {
    out.raw("<figure><figcaption><b>").text(peer).raw("</b> ").text(device).raw(" <span>");
    match (link.rtt.quantile(0.5), link.rtt.quantile(0.99)) {
        (Some(median), Some(high)) => {
            out.rounded_duration(median).raw(", p99 ").rounded_duration(high);
        }
        _ => {
            out.raw("no data");
        }
    }
    out.raw("</span></figcaption><svg viewBox=\"0 0 ").number(WIDTH).raw(" ").number(HEIGHT);
    out.raw("\" preserveAspectRatio=\"none\" role=\"img\" aria-label=\"histogram\">");
    for (class, histogram) in [("gap", &link.interarrival), ("rtt", &link.rtt)] {
        out.raw("<path class=\"").raw(class).raw("\" d=\"");
        outline(out, histogram);
        out.raw("\"/>");
    }
    for nanos in [report.interval_ns, report.lease_ns] {
        out.raw("<path class=\"mark\" d=\"M").number(x_position(nanos)).raw(" 0V").number(HEIGHT).raw("\"/>");
    }
    out.raw("</svg><p><span>1 µs</span><span>1 ms</span><span>1 s</span></p></figure>");
}

/// Returns the horizontal position of a duration on the scale.
fn x_position(nanos: Nanos) -> usize {
    let exact = (nanos.max(1) as f64).log2() - FIRST_BUCKET as f64;
    (exact.max(0.0) * COLUMN_WIDTH as f64) as usize
}

/// Draws the columns as one path. The logarithmic scale keeps rare outliers visible, and the
/// picture changes only when a count has roughly doubled.
fn outline(out: &mut Html, histogram: &Log2Histogram) {
    let max_count = histogram.buckets.iter().copied().max().unwrap_or(0);
    let scale = (max_count as f64 + 1.0).log2().max(1.0);
    out.raw("M0 ").number(HEIGHT);
    let mut before = HEIGHT;
    for (column, count) in histogram.buckets.iter().skip(FIRST_BUCKET).enumerate() {
        let y = HEIGHT - ((*count as f64 + 1.0).log2() / scale * HEIGHT as f64) as usize;
        if y != before {
            out.raw("H").number(column * COLUMN_WIDTH).raw("V").number(y);
            before = y;
        }
    }
    out.raw("H").number(WIDTH).raw("V").number(HEIGHT).raw("Z");
}
