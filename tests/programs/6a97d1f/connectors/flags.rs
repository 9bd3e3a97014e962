//! A wrapper that forwards the flags of a built-in connector must report that connector's real values.

use std::{path::Path, time::Duration};

use ratified::{CheckpointHint, Place, SinkWriter, TwoPhaseSink, job::Source, prelude::*, sinks::composite::Composite};

use crate::{Order, wrapper::Forward};

/// The number of places, whether the sink is ordered, and whether it has a checkpoint hint.
fn of_sink(sink: impl TwoPhaseSink) -> (usize, bool, bool) {
    let sink = Forward(sink);
    (sink.places().len(), sink.is_ordered(), sink.checkpoint_hint() != CheckpointHint::default())
}

/// Whether the writer can undo, and whether it reads earlier commits.
async fn of_writer(sink: impl TwoPhaseSink) -> Result<(bool, bool), BoxError> {
    let sink = Forward(sink);
    sink.committer().await?;
    let writer = sink.writer().await?;
    Ok((writer.can_undo(), writer.reads_earlier_commits()))
}

/// Whether the source has boundaries, can rewind, and commits its start.
fn of_source(source: impl Source) -> (bool, bool, bool) {
    let source = Forward(source);
    (source.has_boundaries(), source.can_rewind(), source.commits_start())
}

/// Connects only to the database.
pub async fn check(database: &Database, brokers: &Brokers, catalog: &str) -> Result<(), BoxError> {
    let files = || FileSink::<Order>::json("out").build();
    assert_eq!(Forward(files()?).places(), [Place::directory(Path::new("out"))]);
    assert_eq!(of_sink(files()?), (1, false, false));
    let parquet = ObjectStoreSink::local("lake", "orders".parse()?, Parquet::<Order>::from_type()?);
    assert_eq!(of_sink(parquet.build()?), (1, false, true));
    assert_eq!(of_sink(KafkaSink::builder(brokers.clone(), ["orders"]).build()?), (1, false, true));
    assert_eq!(of_sink(KafkaSink::json::<Order>(brokers.clone(), "orders").build()?), (1, false, true));
    assert_eq!(of_sink(IcebergSink::<Order>::records(IcebergTable::rest(catalog, "shop.orders"))), (1, false, true));

    let delta = || DeltaSink::<Order>::records("flags").create_table().commit_interval(Duration::from_secs(7));
    assert_eq!(Forward(delta()).checkpoint_hint().interval, Some(Duration::from_secs(7)));
    assert_eq!(of_writer(delta()).await?, (true, false));

    let table = |name| PostgresSink::<Order>::table(database, name);
    assert_eq!(of_sink(table("orders").build()?), (1, false, true));
    assert_eq!(of_sink(table("orders").upsert(["id"]).build()?), (1, true, true));
    assert_eq!(of_writer(table("orders").build()?).await?, (true, false));
    assert_eq!(of_writer(table("refunds").build()?).await?, (true, true));

    let each = |order: &Order, orders: &mut Vec<Order>| orders.push(order.clone());
    let composite = || -> Result<_, BoxError> {
        let refunds = Forward(table("refunds").upsert(["id"]).build()?);
        Ok(Composite::builder().member("delta", Forward(delta()), each).member("refunds", refunds, each).build()?)
    };
    assert_eq!(of_sink(composite()?), (2, true, true));
    assert_eq!(of_writer(composite()?).await?, (true, true));

    let changes = CdcSource::new(database, "shop", "flags")?;
    assert_eq!(of_sink(MirrorSink::new(database, &changes)), (1, true, true));
    assert_eq!(of_source(changes), (true, false, false));
    assert_eq!(of_source(MemorySource::new([1])), (false, true, false));
    assert_eq!(of_source(LineSource::new("lines.txt")), (false, true, false));
    assert_eq!(of_source(CsvSource::<Order>::new("orders.csv")), (false, true, false));
    assert_eq!(of_source(DirectorySource::new(LineSource::new("inbox"))), (false, true, false));
    let topic = || KafkaSource::new(brokers.clone(), "orders", "flags");
    assert_eq!(of_source(topic()?), (false, true, false));
    assert_eq!(of_source(topic()?.json::<Order>()), (false, true, false));
    Ok(())
}
