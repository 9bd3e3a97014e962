//! A relay from one topic to another topic and to PostgreSQL, under one decision.

use ratified::{BoxError, job::Job, sinks::composite::Composite};
use ratified_crash::job::{Connector, INPUT, LETTERS, OUT, PostgresMode, Row, RowSink, TABLE, Workload};

use crate::sinks::{self, postgres};

/// The first member's commit decides, and the second one stages its rows. Only the table rejects a row.
fn both(job: &Workload, topic: impl RowSink, database: &str) -> Result<Composite<Row>, BoxError> {
    let table = postgres::sink(job, TABLE, database, PostgresMode::Direct)?;
    let both = Composite::builder();
    let both = if matches!(job.spec.connector, Connector::Pulsar { .. }) {
        both.member(OUT, topic, to_topic).member(TABLE, table, to_table)
    } else {
        both.member(TABLE, table, to_table).member(OUT, topic, to_topic)
    };
    Ok(both.build()?)
}

fn to_topic<R: From<Row>>(row: &Row, emit: &mut Vec<R>) {
    emit.push(Row::new(row.n).into());
}

fn to_table<R: From<Row>>(row: &Row, emit: &mut Vec<R>) {
    emit.push((*row).into());
}

pub(super) async fn run(job: &Workload, database: &str) -> Result<(), BoxError> {
    let named = Job::named(&job.spec.name);
    let spec = job.spec.clone();
    let row = move |n| spec.row(n, 1.0);
    let letters = postgres::sink(job, LETTERS, database, PostgresMode::Direct)?;
    match &job.spec.connector {
        #[cfg(feature = "kafka")]
        Connector::Kafka { brokers, .. } => {
            use ratified_kafka::{Brokers, KafkaSink, KafkaSource};
            let brokers = Brokers::new(brokers)?.set("reconnect.backoff.max.ms", "200")?;
            let source = KafkaSource::new(brokers.clone(), &job.spec.location(INPUT), &job.spec.name)?.until_end();
            let topic = KafkaSink::json(brokers, &job.spec.location(OUT)).key(|row: &Row| (row.n % 2).to_string());
            let sink = job.instrument(OUT, both(job, topic.build()?, database)?);
            job.finish_named(named.source(source.json::<u64>()).map(row).sink(sink), letters).await
        }
        #[cfg(feature = "pulsar")]
        Connector::Pulsar { url, admin_url, namespace } => {
            use ratified::pulsar::{Pulsar, PulsarSource};
            let input = format!("{namespace}/{}", job.spec.location(INPUT));
            let source = PulsarSource::<u64>::json(&Pulsar::new(url, admin_url)?, &input)?.until_end();
            let topic = sinks::pulsar::sink(job, OUT, url, admin_url, namespace)?;
            let sink = job.instrument(OUT, both(job, topic, database)?);
            job.finish_named(named.source(source).map(row).sink(sink), letters).await
        }
        #[cfg(feature = "topics")]
        connector @ (Connector::LocalTopic | Connector::Nats(_)) => {
            let nats = if let Connector::Nats(url) = connector { Some(url.as_str()) } else { None };
            let source = sinks::topics::open(job, INPUT, nats).await?.reader().until_end();
            let sink = job.instrument(OUT, both(job, sinks::topics::sink(job, OUT, nats).await?, database)?);
            let numbers =
                named.source(source).parse(|input| Ok(serde_json::from_slice::<u64>(&input.message.payload)?));
            job.finish_named(numbers.map(row).sink(sink), letters).await
        }
        other => Err(format!("crash-job has no relay for {other:?}; check the features of ratified-crash").into()),
    }
}
