//! Counts what a job without a disk sends to its destination. Each commit has one small row.

use std::{collections::HashMap, fs, io::Write as _, time::Duration};

use ratified::{TwoPhaseSink, job::IntoSink, prelude::*};
use ratified_servers::proxy::{Meter, Side};
use serde_json::Value;

const COMMITS: usize = 20;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Cost {
    /// In a protocol other than HTTP, these are round trips.
    pub(crate) requests: usize,
    pub(crate) bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Costs {
    pub(crate) commit: Cost,
    /// Of a run without new input.
    pub(crate) start: Cost,
}

fn take(meters: &[Meter]) -> Cost {
    let mut cost = Cost { requests: 0, bytes: 0 };
    for mut pieces in meters.iter().map(Meter::take) {
        let mut last = HashMap::new();
        let turns = pieces.iter().filter(|piece| last.insert(piece.connection, piece.side) != Some(piece.side));
        let round_trips = turns.filter(|piece| piece.side == Side::Caller).count();
        pieces.retain(|piece| piece.side == Side::Caller);
        let http: usize = pieces.iter().map(|piece| piece.count(" HTTP/1.1\r\n")).sum();
        cost.requests += if http > 0 { http } else { round_trips };
        cost.bytes += pieces.iter().map(|piece| piece.bytes.len()).sum::<usize>();
    }
    cost
}

/// Prints the costs. With `idles`, it also requires an idle minute to cost less than a hundred requests.
pub(crate) async fn measure<S>(name: &str, meters: &[Meter], idles: bool, sink: impl Fn() -> S) -> Costs
where
    S: IntoSink<Sink: TwoPhaseSink<Record = Value>>,
{
    let input = tempfile::NamedTempFile::new().unwrap();
    let job = |rows: usize, follows| {
        let mut file = fs::File::options().append(true).open(&input).unwrap();
        file.write_all("{\"id\":1}\n".repeat(rows).as_bytes()).unwrap();
        let job = Job::named("costs").source(JsonLinesSource::<Value>::new(input.path()).follow(follows)).sink(sink());
        job.checkpoint_records(1).state_in_destination().stop_on_signals(false)
    };
    let run = async |rows| {
        assert_eq!(Box::pin(job(rows, false).run()).await.unwrap().commits, rows as u64);
        take(meters)
    };
    run(1).await;
    let start = run(0).await;
    let one = run(1).await;
    let more = run(1 + COMMITS).await;
    let commit = Cost {
        requests: (more.requests - one.requests + COMMITS / 2) / COMMITS,
        bytes: (more.bytes - one.bytes) / COMMITS,
    };
    println!("{name}: a commit has {commit:?}, and an empty run {start:?}");
    if idles {
        let minute = async {
            tokio::time::sleep(Duration::from_secs(20)).await;
            take(meters);
            tokio::time::sleep(Duration::from_secs(60)).await;
            take(meters)
        };
        let idle = tokio::select! {
            ended = Box::pin(job(1, true).run()) => panic!("{ended:?}"),
            idle = minute => idle,
        };
        println!("{name}: an idle minute has {idle:?}");
        assert!(idle.requests < 100, "{idle:?}");
    }
    Costs { commit, start }
}
