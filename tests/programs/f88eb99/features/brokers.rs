//! A Pulsar relay with an Avro schema, and Kafka options that are only compiled.

use std::env;

use ratified::prelude::*;
use serde::{Deserialize, Serialize};

const ORDER: &str = r#"{"type": "record", "name": "Order", "fields": [
    {"name": "customer", "type": "string"}, {"name": "cents", "type": "long"}
]}"#;

#[derive(Deserialize, Serialize)]
struct Order {
    customer: String,
    cents: i64,
}

pub async fn pulsar() -> Result<(), BoxError> {
    let pulsar = Pulsar::new(&env::var("PULSAR_URL")?, &env::var("PULSAR_ADMIN_URL")?)?.subscription_prefix("shop");
    let source = PulsarSource::<PulsarEvent<Order>>::typed_with_metadata(&pulsar, &env::var("INPUT")?)?;
    let sink = PulsarSink::typed(&pulsar, &env::var("OUTPUT")?)?
        .schema(PulsarSchema::avro(ORDER)?)
        .metadata(|event: &PulsarEvent<Order>| &event.message)
        .deliver_at(|event| Some(event.value.cents as u64));
    Job::named("doubled-orders")
        .source(source.reader_schema(ORDER)?.until_end())
        .map(|event| event.map(|order| Order { cents: 2 * order.cents, ..order }))
        .sink(sink)
        .state_in_destination()
        .run()
        .await?;
    Ok(())
}

pub fn kafka() -> Result<(), BoxError> {
    let brokers = Brokers::new(&env::var("BROKERS")?)?;
    let registry = SchemaRegistry::new(&env::var("REGISTRY_URLS")?)?.header("x-tenant", "shop")?;
    let _source = KafkaGroup::new(brokers.clone(), ["orders"])?.avro::<Order>(&registry).reader_schema(ORDER)?;
    let _sink = KafkaSink::json(brokers, "copies").optional_key(|order: &Order| Some(order.customer.clone()));
    let _step = |event: KafkaEvent<Order>| event.map(|order| order.cents);
    let _broadcast = KafkaRecord::new("copies", "end").all_partitions();
    Ok(())
}
