//! The same decision in Kafka: begin, one record, end, by as many producers as there are callers.

use std::{
    thread,
    time::{Duration, Instant},
};

use ratified_servers::Kafka;
use ratified_tests::process::Ratifyd;

use super::{
    BY_DEFAULT, Plain, median,
    table::{Aim, Figure},
};
use crate::{
    client,
    single::{CALLERS, callers, decide_for},
};

const TOPIC: &str = "decided";
const PARTITIONS: u32 = 8;
/// As it is by default, nothing that a broker answers is on its disk. With this, it is.
const SYNCED: &str = "log.flush.interval.messages=1";

/// Decisions per second of callers of one process that share requests, and of Kafka's transaction coordinator, one after the other in
/// every round.
pub(crate) async fn measure(ratifyd: &Ratifyd, round: Duration, rounds: u64) -> Vec<Figure> {
    let gathered = callers(&client(&ratifyd.url(), true), "beside-kafka").await;
    decide_for(&gathered, round / 5).await;
    let mut figures = Vec::new();
    for (how, settings) in [("without a sync", None), ("synced", Some(SYNCED))] {
        let kafka = Kafka::start_for_figures(1, &BY_DEFAULT.into_iter().chain(settings).collect::<Vec<_>>());
        kafka.create_topic(TOPIC, PARTITIONS, &[]);
        let producers: Vec<_> =
            (0..CALLERS).map(|caller| Plain::new(&kafka.brokers(), &format!("decide-{caller}"))).collect();
        end_for(&producers, round / 5);
        let (mut ours, mut theirs, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..rounds {
            let (our_rate, their_rate) = (decide_for(&gathered, round).await, end_for(&producers, round));
            ours.push(our_rate);
            theirs.push(their_rate);
            ratios.push(our_rate / their_rate);
        }
        let ratio = median(ratios);
        println!("decisions, {CALLERS} callers of one process, {rounds} rounds of {round:?}, medians:");
        println!("  coordinator, durable   {:>9.0} decisions/s", median(ours));
        println!("  Kafka, {how:<16}{:>9.0} decisions/s", median(theirs));
        println!("  ratio                  {ratio:>9.2}");
        let what = format!("decisions per second against Kafka's transaction coordinator, {how}");
        figures.push(Figure::new(what, ratio, Aim::AtLeast(5.0)));
    }
    figures
}

/// Transactions per second of all producers, each with one record, one after the other, for this long.
fn end_for(producers: &[Plain], time: Duration) -> f64 {
    let began = Instant::now();
    let end = |producer: &Plain, partition| {
        let mut ended = 0_u32;
        while began.elapsed() < time {
            producer.begin();
            producer.send(TOPIC, partition, "one record");
            producer.commit();
            ended += 1;
        }
        ended
    };
    let ended: u32 = thread::scope(|scope| {
        let partitions = (0..PARTITIONS.cast_signed()).cycle();
        let threads: Vec<_> =
            producers.iter().zip(partitions).map(|(producer, at)| scope.spawn(move || end(producer, at))).collect();
        threads.into_iter().map(|thread| thread.join().expect("a producer ends")).sum()
    });
    f64::from(ended) / began.elapsed().as_secs_f64()
}
