//! A Kafka group whose partitions share one small pool and one row.

use ratified::{
    job::{Command, CommandOptions, SeekTarget},
    prelude::*,
    testkit::TestCoordinator,
};
use ratified_servers::Kafka;

use crate::bank::{Bank, Db, Payment, booking, payments, until};
use crate::drivers::Pool;

on_every_driver!(groups: two_copies_book_each_payment_once);

async fn two_copies_book_each_payment_once<DB: Db>(bank: Bank<DB>) {
    let kafka = Kafka::shared();
    let coordinator = TestCoordinator::start().await;
    let name = format!("payments-{}", uuid::Uuid::new_v4());
    kafka.create_topic(&name, 4, &[]);
    let brokers = Brokers::new(&kafka.brokers()).unwrap();
    let produce = async |input: Vec<Payment>| {
        let topic = KafkaSink::json(brokers.clone(), &name).key(|payment: &Payment| payment.id.to_string());
        let job = Job::named(format!("{name}-producer")).source(MemorySource::new(input)).sink(topic);
        job.coordinator(coordinator.url()).run().await.unwrap();
    };
    let job = || {
        let pool = Pool::<DB>::of(DB::driver(&bank.url(), 2));
        let group = KafkaGroup::new(brokers.clone(), [&name]).unwrap().json::<Payment>();
        let job = Job::named(&name).source(group).sink(booking(&pool)).coordinator(coordinator.url());
        job.dead_letters(SqlSink::dead_letters(&pool, "rejects")).require_position(true)
    };
    let start = || {
        let job = job();
        (job.stop_handle(), tokio::spawn(job.run()))
    };
    let mut input = [payments(0..300), vec![Payment { id: -1, cents: -1 }]].concat();
    produce(input.clone()).await;
    bank.sql("ALTER TABLE rejects ADD job text");
    assert!(job().run().await.unwrap_err().to_string().contains("has no stored position"));
    job().execute(Command::Seek(SeekTarget::Initial), CommandOptions::default()).await.unwrap();
    let first = start();
    until(|| bank.totals()[0] >= 300 || first.1.is_finished()).await;
    let second = start();
    input.extend(payments(300..600));
    produce(input).await;
    for (stop, job) in [first, second] {
        until(|| bank.totals()[0] >= 600 || job.is_finished()).await;
        stop.stop();
        job.await.unwrap().unwrap();
    }
    assert_eq!((bank.totals(), bank.letters()), ([600; 3], 1));
    assert_eq!(bank.sql("SELECT job FROM rejects"), name);
}
