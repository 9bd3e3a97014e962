//! A mirror that follows its source's schema, a Pulsar relay, and an Avro job that is only compiled.

use std::{env, time::Duration};

use ratified::{
    postgres::Comparison,
    prelude::*,
    pulsar::{Compression, Hashing},
};
use serde::{Deserialize, Serialize};

#[derive(Deserialize, Serialize)]
struct Order {
    customer: String,
    cents: i64,
}

/// The first run creates the target's table. The second copies it again.
pub async fn mirror(database: &Database, target: &Database) -> Result<(), BoxError> {
    for _ in 0..2 {
        let source = CdcSource::new(database, "shop", "mirror")?.until_caught_up(true);
        let sink = MirrorSink::new(target, &source).follow_schema(true).follow_drops(true);
        Job::named("mirror").source(source).sink(sink.clone()).state_dir("mirror.state").run().await?;
        let verification = sink.verify(|table, left| eprintln!("{table}; tables left: {left}")).await?;
        assert!(matches!(&verification.tables[..], [table] if Comparison::is_equal(table)));
        assert!(!sink.copy_again(&["public.orders"]).await?);
    }
    Ok(())
}

pub async fn pulsar() -> Result<(), BoxError> {
    let pulsar =
        Pulsar::new(&env::var("PULSAR_URL")?, &env::var("PULSAR_ADMIN_URL")?)?.timeout(Duration::from_secs(60));
    let source = PulsarSource::<PulsarEvent<Order>>::json_with_metadata(&pulsar, &env::var("INPUT")?)?;
    let sink = PulsarSink::json(&pulsar, &env::var("OUTPUT")?)?
        .key(|order: &Order| order.customer.clone())
        .properties(|order: &Order| [("cents", order.cents.to_string())])
        .hashing(Hashing::JavaString)
        .compression(Compression::Lz4)
        .batch_by_key(true)
        .transaction_timeout(Duration::from_secs(120));
    let summary = Job::named("large-orders")
        .source(source.start_at(PulsarStart::Earliest).subscription("large-orders").until_end())
        .map(|event| event.value)
        .filter(|order| order.cents > 100)
        .sink(sink)
        .dead_letters(FileSink::json("rejects"))
        .state_dir("large-orders.state")
        .run()
        .await?;
    assert_eq!(summary.dead_letters, 1);
    Ok(())
}

pub async fn avro_to_delta() -> Result<(), BoxError> {
    let brokers = Brokers::new(&env::var("BROKERS")?)?;
    let registry = SchemaRegistry::new(&env::var("REGISTRY_URL")?)?.basic_auth("billing", &env::var("SECRET")?);
    let rejects = KafkaSink::avro(brokers.clone(), "rejects", &registry, RegistrySchema::latest()).avro_key(
        &registry,
        RegistrySchema::latest(),
        |letter: &DeadLetter| letter.position.clone(),
    );
    Job::named("billing")
        .source(KafkaGroup::new(brokers, ["orders"])?.avro::<Order>(&registry).with_metadata())
        .map(|event: KafkaEvent<Order>| event.value)
        .sink(DeltaSink::records("lake/orders").create_table().unknown_fields(UnknownFields::Add))
        .dead_letters(rejects)
        .coordinator(env::var("RATIFYD_URL")?)
        .run()
        .await?;
    Ok(())
}
