//! The Kafka sink.

use ratified::BoxError;
use ratified_crash::job::{KafkaMode, Row, Workload};
use ratified_kafka::{Brokers, KafkaSink, KafkaTypedSink};

/// The Kafka sink sends staged rows before `pre_commit` once it holds this many bytes.
const KAFKA_PIECE_BYTES: usize = 256 * 1024;

pub(super) fn sink(
    job: &Workload,
    part: &'static str,
    brokers: &str,
    mode: KafkaMode,
) -> Result<KafkaTypedSink<Row>, BoxError> {
    use ratified_kafka::Staging::{Directory, Topic};
    let staging = match mode {
        KafkaMode::Direct => None,
        KafkaMode::Topic => Some(Topic),
        KafkaMode::Files => Some(Directory(job.spec.dir.join("staged").join(part))),
    };
    let brokers = Brokers::new(brokers)?.set("reconnect.backoff.max.ms", "200")?;
    let pass = job.steps(part);
    let sink = KafkaSink::json(brokers, &job.spec.location(part))
        .key(|row: &Row| vec![0; if row.n % 10 == 1 { KAFKA_PIECE_BYTES } else { 1 }])
        .options(|options| options.name(part).on_step(move |step| pass(&step)))
        .options(|options| staging.into_iter().fold(options, |options, staging| options.staging(staging)));
    Ok(sink.build()?)
}
