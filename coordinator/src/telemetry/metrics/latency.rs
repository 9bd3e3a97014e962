//! A histogram of HTTP request latency, by route and status class.
//!
//! Recording a request only increments atomic counters. The histogram of the `metrics` library is not used here,
//! because it keeps every sample until its next upkeep or scrape.

use std::{
    fmt::Write,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

const NAME: &str = "ratified_http_request_seconds";
const HELP: &str = "Request latency by route and status class, including long-poll waits.";
/// The upper bound of each bucket: in microseconds, and in seconds as the text of its `le` label.
const BUCKET_BOUNDS: [(u64, &str); 12] = [
    (250, "0.00025"),
    (500, "0.0005"),
    (1_000, "0.001"),
    (2_500, "0.0025"),
    (5_000, "0.005"),
    (10_000, "0.01"),
    (25_000, "0.025"),
    (50_000, "0.05"),
    (100_000, "0.1"),
    (500_000, "0.5"),
    (2_500_000, "2.5"),
    (30_000_000, "30"),
];
const STATUS_CLASSES: [&str; 3] = ["2xx", "4xx", "5xx"];

#[derive(Default)]
struct Series {
    /// The number of requests in each bucket, not cumulative. The last bucket is for latencies above all bounds.
    buckets: [AtomicU64; BUCKET_BOUNDS.len() + 1],
    sum_micros: AtomicU64,
}

/// The latencies of one route, with one series per status class.
#[derive(Default)]
pub(super) struct LatencyHistogram([Series; STATUS_CLASSES.len()]);

impl LatencyHistogram {
    pub(super) fn record(&self, status: u16, latency: Duration) {
        // An index into the status classes. Statuses such as 304 count as `2xx`.
        let class = match status {
            ..400 => 0,
            400..500 => 1,
            500.. => 2,
        };
        let Some(series) = self.0.get(class) else { return };
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        let bucket = BUCKET_BOUNDS.iter().position(|(bound, _)| micros <= *bound).unwrap_or(BUCKET_BOUNDS.len());
        if let Some(count) = series.buckets.get(bucket) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        series.sum_micros.fetch_add(micros, Ordering::Relaxed);
    }

    /// Appends the Prometheus lines of each series that has any requests.
    fn render(&self, route: &str, text: &mut String) -> std::fmt::Result {
        for (series, class) in self.0.iter().zip(STATUS_CLASSES) {
            let counts: Vec<_> = series.buckets.iter().map(|count| count.load(Ordering::Relaxed)).collect();
            let total: u64 = counts.iter().sum();
            if total == 0 {
                continue;
            }
            let labels = format!("route=\"{route}\",status=\"{class}\"");
            let bound_labels = BUCKET_BOUNDS.iter().map(|(_, label)| *label).chain(["+Inf"]);
            let mut cumulative = 0;
            for (count, bound) in counts.iter().zip(bound_labels) {
                cumulative += count;
                writeln!(text, "{NAME}_bucket{{{labels},le=\"{bound}\"}} {cumulative}")?;
            }
            let micros = series.sum_micros.load(Ordering::Relaxed);
            writeln!(text, "{NAME}_sum{{{labels}}} {}.{:06}", micros / 1_000_000, micros % 1_000_000)?;
            writeln!(text, "{NAME}_count{{{labels}}} {total}")?;
        }
        Ok(())
    }
}

/// Appends the histograms of all routes in the Prometheus text format. Appends nothing before the first request.
pub(super) fn render<'a>(
    routes: impl Iterator<Item = (&'a str, &'a LatencyHistogram)>,
    text: &mut String,
) -> std::fmt::Result {
    let mut rows = String::new();
    for (route, histogram) in routes {
        histogram.render(route, &mut rows)?;
    }
    if rows.is_empty() {
        return Ok(());
    }
    write!(text, "# HELP {NAME} {HELP}\n# TYPE {NAME} histogram\n{rows}\n")
}
