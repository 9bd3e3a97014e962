//! A job between Kafka topics with small batches, otherwise default settings, and no kill points. It logs to stderr.

use std::io;

use ratified::{
    BoxError, TwoPhaseSink,
    job::{Job, JobBuilder, JobSource},
};
use ratified_crash::job::{INPUT, JobSpec, KafkaMode, LETTERS, OUT, Row};
use ratified_kafka::{Brokers, KafkaGroup, KafkaSink, KafkaSource, Staging};
use serde::{Deserialize, Serialize};

/// A [`Row`] with its key. A message with a negative value does not deserialize.
#[derive(Serialize, Deserialize)]
struct Keyed {
    key: u64,
    n: u64,
    #[serde(serialize_with = "nan_above_one")]
    value: u8,
}

/// The sink rejects a row with a NaN.
fn nan_above_one<S: serde::Serializer>(value: &u8, serializer: S) -> Result<S::Ok, S::Error> {
    if *value > 1 { serializer.serialize_f64(f64::NAN) } else { serializer.serialize_u8(*value) }
}

pub(super) async fn run(
    spec: &JobSpec,
    brokers: &str,
    mode: KafkaMode,
    is_group: bool,
    rack: Option<&str>,
) -> Result<(), BoxError> {
    tracing_subscriber::fmt().with_ansi(false).with_writer(io::stderr).try_init()?;
    let mut brokers = Brokers::new(brokers)?;
    if let Some(rack) = rack {
        brokers = brokers.set("client.rack", rack)?;
    }
    let mut sink = KafkaSink::json(brokers.clone(), &spec.location(OUT)).key(|row: &Keyed| row.key.to_string());
    if mode == KafkaMode::Topic {
        sink = sink.options(|options| options.staging(Staging::Topic));
    }
    let job = Job::named(&spec.name);
    if is_group {
        let source = KafkaGroup::new(brokers.clone(), [INPUT])?;
        finish(job.source(source.json::<Keyed>()).sink(sink), spec, brokers).await
    } else {
        let source = KafkaSource::new(brokers.clone(), INPUT, &spec.name)?;
        finish(job.source(source.json::<Keyed>()).sink(sink), spec, brokers).await
    }
}

async fn finish(
    job: JobBuilder<impl JobSource, impl TwoPhaseSink>,
    spec: &JobSpec,
    brokers: Brokers,
) -> Result<(), BoxError> {
    let job = job.dead_letters_with(KafkaSink::json::<Row>(brokers, &spec.location(LETTERS)), Row::of_letter);
    let job = if spec.has_no_disk { job.state_in_destination() } else { job.coordinator(&spec.url) };
    // A checkpoint of the slow input fits one default batch, whose rejection would leave Kafka nothing to abort.
    job.batch_records(2).run().await?;
    Ok(())
}
