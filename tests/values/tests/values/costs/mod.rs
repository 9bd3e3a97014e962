//! What a job sends to each destination. The performance page has the figures of the `slow_` tests.

mod method;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use ratified::{
    delta::DeltaTable,
    iceberg::IcebergTable,
    object_store::{
        arrow::schema::{DataType, Field, Schema, SchemaRef},
        store::aws::AmazonS3Builder,
    },
    prelude::*,
};
use ratified_servers::{IcebergCatalog, Kafka, Postgres, SeaweedFs, proxy::Meter};

use self::method::{Costs, measure};

fn meter(server: SocketAddr) -> [Meter; 1] {
    [Meter::start(server, Duration::ZERO)]
}

fn columns() -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("id", DataType::Int64, true)]))
}

#[track_caller]
fn assert_within(costs: &Costs, [requests, bytes, start_requests]: [usize; 3]) {
    assert!(costs.commit.requests <= requests && costs.commit.bytes <= bytes, "{costs:?}");
    assert!(costs.start.requests <= start_requests, "{costs:?}");
}

fn s3_options(meter: &Meter) -> [(&'static str, String); 5] {
    [
        ("aws_endpoint", format!("http://{}", meter.address())),
        ("aws_allow_http", "true".to_owned()),
        ("aws_region", "us-east-1".to_owned()),
        ("aws_access_key_id", "key".to_owned()),
        ("aws_secret_access_key", "secret".to_owned()),
    ]
}

async fn postgres(idles: bool) {
    let server = Postgres::start_with(&[("fsync", "off")]);
    server.sql("CREATE TABLE events (id bigint)");
    // Without latency, a response can arrive between two messages that are sent together.
    let meters = [Meter::start(server.address(), Duration::from_millis(10))];
    let database = Database::new(&server.url_at(meters[0].address())).unwrap();
    let costs = measure("PostgreSQL", &meters, idles, || PostgresSink::table(&database, "events")).await;
    assert_within(&costs, [5, 7000, 120]);
}

async fn kafka(idles: bool) {
    let server = Kafka::start();
    server.create_topic("events", 1, &[]);
    let meters = [server.meter(0)];
    let brokers = Brokers::new(&meters[0].address().to_string()).unwrap();
    let costs = measure("Kafka", &meters, idles, || KafkaSink::json(brokers.clone(), "events")).await;
    assert_within(&costs, [20, 4000, 300]);
}

async fn s3(idles: bool) {
    let server = SeaweedFs::start();
    server.make_bucket("lake");
    let [objects, delta] = [0; 2].map(|_| meter(server.address()));
    let options = s3_options(&objects[0]).into_iter();
    let store =
        options.fold(AmazonS3Builder::new(), |store, (key, value)| store.with_config(key.parse().unwrap(), value));
    let store = store.with_bucket_name("lake").build().unwrap();
    let files = || ObjectStoreSink::multipart(store.clone(), "events".parse().unwrap(), JsonLines::new());
    let table = || {
        let options = s3_options(&delta[0]).into_iter();
        let table =
            options.fold(DeltaTable::at("s3://lake/table"), |table, (key, value)| table.storage_option(key, value));
        DeltaSink::records(table).create_table_with(columns())
    };
    let (objects, delta) =
        tokio::join!(measure("S3 files", &objects, idles, files), measure("Delta Lake", &delta, idles, table));
    assert_within(&objects, [20, 20_000, 40]);
    assert_within(&delta, [26, 30_000, 48]);
}

async fn iceberg(idles: bool) {
    let catalog = IcebergCatalog::seaweedfs();
    let mut properties = catalog.properties();
    let (_, endpoint) = properties.iter_mut().find(|(key, _)| key == "s3.endpoint").unwrap();
    let meters = meter(endpoint.replace("http://", "").parse().unwrap());
    *endpoint = format!("http://{}", meters[0].address());
    let table = || {
        let table = IcebergTable::rest(catalog.url(), "shop.events").properties(properties.clone());
        IcebergSink::records(table).create_table_with(columns())
    };
    assert_within(&measure("Iceberg", &meters, idles, table).await, [16, 40_000, 48]);
}

macro_rules! destinations {
    ($($name:ident),*) => {$(
        mod $name {
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn a_commit_and_a_start_stay_within_their_budgets() {
                super::$name(false).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn slow_with_an_idle_minute() {
                super::$name(true).await;
            }
        }
    )*};
}

destinations!(postgres, kafka, s3, iceberg);
