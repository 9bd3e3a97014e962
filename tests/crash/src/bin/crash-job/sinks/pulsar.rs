//! The Pulsar sink.

use ratified::{
    BoxError,
    direct::{Direct, Spool},
    pulsar::{Pulsar, PulsarSink, spi::PulsarTuning as _},
};
use ratified_crash::job::{Row, Workload};

/// Even and odd rows go to different partitions.
pub(super) fn sink(
    job: &Workload,
    part: &str,
    url: &str,
    admin_url: &str,
    namespace: &str,
) -> Result<Direct<PulsarSink<Row>>, BoxError> {
    let sink = PulsarSink::json(&Pulsar::new(url, admin_url)?, &format!("{namespace}/{}", job.spec.location(part)))?;
    let sink = sink.key(|row: &Row| (row.n % 2).to_string()).batch_messages(2);
    Ok(sink.write_ahead(Spool::directory(job.spec.dir.join("staged"))))
}
