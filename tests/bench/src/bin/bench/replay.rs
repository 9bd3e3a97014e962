//! What is asked again after its end: a read of memory, next to a server that does nothing.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use ratified::TxnId;
use ratified_tests::process::Ratifyd;

use super::{
    Opened, client,
    echo::Echo,
    median, new_id,
    single::{CALLERS, callers},
    table::{Aim, Figure},
};

type Ended = Vec<(Arc<Opened>, TxnId)>;

/// Replays per second of an outcome that has ended, of the coordinator and of the echo, one after the other in every round.
pub(crate) async fn measure(ratifyd: &Ratifyd, round: Duration, rounds: u64) -> Vec<Figure> {
    let echo = Echo::start();
    let ours = ended(callers(&client(&ratifyd.url(), false), "replay").await).await;
    let theirs = ended(callers(&client(&echo.url().await, false), "replay").await).await;
    let (mut told, mut bare, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let (our_rate, their_rate) = (ask_for(&ours, round).await, ask_for(&theirs, round).await);
        told.push(our_rate);
        bare.push(their_rate);
        ratios.push(our_rate / their_rate);
    }
    println!("replays of an ended outcome, {CALLERS} callers, {rounds} rounds of {round:?}, medians:");
    println!("  coordinator            {:>9.0} calls/s", median(told));
    println!("  bare axum echo         {:>9.0} calls/s", median(bare));
    let ratio = median(ratios);
    println!("  ratio                  {ratio:>9.3}");
    vec![Figure::new("replays of an ended outcome, 64 callers, against an echo", ratio, Aim::AtLeast(0.9))]
}

async fn ended(callers: Vec<Arc<Opened>>) -> Ended {
    let mut ended = Vec::new();
    for caller in callers {
        let id = new_id();
        caller.begin(id, ratified::protocol::BeginRequest::default()).await;
        caller.commit(id).await;
        ended.push((caller, id));
    }
    ended
}

async fn ask_for(ended: &Ended, time: Duration) -> f64 {
    let began = Instant::now();
    let ask = |(caller, id): (Arc<Opened>, TxnId)| async move {
        let mut asked = 0_u32;
        while began.elapsed() < time {
            caller.commit(id).await;
            asked += 1;
        }
        asked
    };
    let tasks: Vec<_> = ended.iter().cloned().map(|each| tokio::spawn(ask(each))).collect();
    let mut asked = 0;
    for task in tasks {
        asked += task.await.expect("a caller ends");
    }
    f64::from(asked) / began.elapsed().as_secs_f64()
}
