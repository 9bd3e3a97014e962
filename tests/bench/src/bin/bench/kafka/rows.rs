//! Rows per second with a checkpoint in each second: exactly once, at least once, and in a transaction of Kafka for each checkpoint.

use std::time::Duration;

use ratified::Mode;
use ratified_bench::leg::{self, INTERVAL, ROWS, Rate};
use ratified_kafka::Staging;
use ratified_servers::Kafka;
use ratified_tests::process::Ratifyd;
use tokio::time::Instant;

use super::{
    NOTE, Plain, median, row, sink,
    table::{Aim, Figure},
};

const TOPIC: &str = "rows";

/// All three in turn in every round, each as often first as the others: whichever comes first finds the machine as the last one left it.
pub(crate) async fn measure(kafka: &Kafka, ratifyd: &Ratifyd, round: Duration, rounds: u64) -> Vec<Figure> {
    kafka.create_topic(TOPIC, 1, &[]);
    let checkpoints = u32::try_from(round.as_secs().max(1)).expect("some seconds");
    let dir = tempfile::tempdir().expect("a directory");
    let mut figures = Vec::new();
    for (place, aim) in [("a topic", 0.8), ("a directory", 0.95)] {
        let staging = || if place == "a topic" { Staging::Topic } else { Staging::Directory(dir.path().to_owned()) };
        let (mut once, mut at_least, mut plain) = (Vec::new(), Vec::new(), Vec::new());
        for nth in 0..rounds {
            for turn in 0..3 {
                let name = format!("bench-kafka-{}-{nth}-{turn}", place.replace(' ', "-"));
                let (url, sink) = (ratifyd.url(), sink(&kafka.brokers(), TOPIC, staging()));
                let ours = |mode| leg::run(sink, row(TOPIC), &url, &name, mode, checkpoints);
                match (nth + turn) % 3 {
                    0 => once.push(ours(Mode::ExactlyOnce).await.per_second()),
                    1 => at_least.push(ours(Mode::AtLeastOnce).await.per_second()),
                    _ => plain.push(transactions_of_kafka(&kafka.brokers(), checkpoints).per_second()),
                }
            }
        }
        let ratio = |others: &[f64]| median(once.iter().zip(others).map(|(ours, theirs)| ours / theirs).collect());
        let (to_at_least, to_plain) = (ratio(&at_least), ratio(&plain));
        println!("rows into Kafka, staged in {place}, {rounds} rounds of {checkpoints} checkpoints, medians:");
        println!("  exactly once           {:>9.0} rows/s", median(once));
        println!("  at least once          {:>9.0} rows/s, ratio {to_at_least:.3}", median(at_least));
        println!("  Kafka's transactions   {:>9.0} rows/s, ratio {to_plain:.3}", median(plain));
        let what = format!("rows into Kafka exactly once, staged in {place}, against");
        figures.push(Figure::new(format!("{what} at least once"), to_at_least, Aim::AtLeast(aim)));
        figures.push(Figure::new(format!("{what} Kafka's own"), to_plain, Aim::None));
    }
    figures
}

/// What a job does that leaves it all to Kafka, and loses a checkpoint when it is away for longer than the broker waits.
fn transactions_of_kafka(brokers: &str, checkpoints: u32) -> Rate {
    let producer = Plain::new(brokers, "bench-rows");
    let (start, mut rows) = (Instant::now(), 0);
    for nth in 1..=checkpoints {
        producer.begin();
        while Instant::now() < start + INTERVAL * nth {
            for _ in 0..ROWS {
                producer.send(TOPIC, 0, &format!("{rows} {NOTE}"));
                rows += 1;
            }
        }
        producer.commit();
    }
    Rate { rows, took: start.elapsed() }
}
