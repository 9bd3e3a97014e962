//! What a decision costs a coordinator that knows a million outcomes, next to one that knows next to nothing.

use std::{sync::Arc, time::Duration};

use ratified::{
    CoordinatorApi, TxnId,
    protocol::{BatchItem, BatchOp, BatchRequest, BeginRequest, CommitRequest, TimeoutMs},
};
use ratified_tests::{config::Config, process::Ratifyd};

use super::{
    Opened, client,
    cpu::Cpu,
    median, new_id, single,
    table::{Aim, Figure},
};

pub(crate) const CLIENTS: u64 = 100_000;
const OUTCOMES_PER_CLIENT: usize = 10;
/// So many of the clients have a transaction that stays open.
const OPEN: u64 = 10_000;
/// Seven days: none of them ends while it is measured.
const LONGEST_TIMEOUT_MS: u64 = 604_800_000;
/// How many clients are made at once.
const MAKERS: u64 = 64;

/// Processor time per decision of both, one after the other in every round.
pub(crate) async fn measure(round: Duration, rounds: u64) -> Vec<Figure> {
    let (alone, beside) = (Ratifyd::start(Config::new()).await, Ratifyd::start(Config::new()).await);
    fill(&client(&beside.url(), false)).await;
    let few = single::callers(&client(&alone.url(), false), "bench").await;
    let many = single::callers(&client(&beside.url(), false), "bench").await;
    let (mut costs, mut ratios) = ((Vec::new(), Vec::new()), Vec::new());
    for _ in 0..rounds {
        let of_few = cost(&Cpu::of(alone.pid()), &few, round).await;
        let of_many = cost(&Cpu::of(beside.pid()), &many, round).await;
        costs.0.push(of_few);
        costs.1.push(of_many);
        ratios.push(of_many / of_few);
    }
    let outcomes = CLIENTS * OUTCOMES_PER_CLIENT as u64;
    println!("a decision, {} callers, {rounds} rounds of {round:?}, medians:", single::CALLERS);
    println!("  beside nothing         {:>9.0} us of CPU", median(costs.0));
    println!("  beside {outcomes} outcomes of {CLIENTS} clients, and {OPEN} open transactions");
    println!("                         {:>9.0} us of CPU", median(costs.1));
    let ratio = median(ratios);
    println!("  ratio                  {ratio:>9.2}");
    let what = "processor time of a decision beside 1,000,000 outcomes against beside nothing";
    vec![Figure::new(what, ratio, Aim::AtMost(1.2))]
}

/// Microseconds of the process for each decision.
async fn cost(cpu: &Cpu, callers: &[Arc<Opened>], time: Duration) -> f64 {
    let before = cpu.used();
    let rate = single::decide_for(callers, time).await;
    (cpu.used() - before) * 1e6 / (rate * time.as_secs_f64())
}

/// Makes the clients, with their outcomes and open transactions.
pub(crate) async fn fill(api: &CoordinatorApi) {
    let makers: Vec<_> = (0..MAKERS)
        .map(|maker| {
            let api = api.clone();
            tokio::spawn(async move {
                for number in (maker..CLIENTS).step_by(usize::try_from(MAKERS).expect("a small number")) {
                    decide_and_leave(&api, number).await;
                }
            })
        })
        .collect();
    for maker in makers {
        maker.await.expect("all clients are made");
    }
}

/// A client with its outcomes, and with an open transaction if it is one of the first.
async fn decide_and_leave(api: &CoordinatorApi, number: u64) {
    let opened = Opened::new(api, format!("crowd.{number}")).await;
    let epoch = Some(opened.epoch);
    let begin = |txn_id: TxnId| {
        let timeout_ms = TimeoutMs::try_from(LONGEST_TIMEOUT_MS).expect("a timeout");
        BatchItem { txn_id, op: BatchOp::Begin(BeginRequest { epoch, timeout_ms, ..Default::default() }) }
    };
    let mut items = Vec::new();
    for _ in 0..OUTCOMES_PER_CLIENT {
        let txn_id = new_id();
        let commit = BatchOp::Commit(CommitRequest { epoch, ..Default::default() });
        items.extend([begin(txn_id), BatchItem { txn_id, op: commit }]);
    }
    if number < OPEN {
        items.push(begin(new_id()));
    }
    let answer = api.batch(&opened.name, &BatchRequest::new(&items, true)).await.expect("batch");
    assert_eq!((answer.results.len(), answer.stopped_at), (items.len(), None));
}
