//! Loads and folds through a gateway that limits the size of responses.

use std::time::Duration;

use ratified_cluster::{
    Partitions,
    etcd::Fault,
    limits::MAX_ENTRY_BYTES,
    log::Loading,
    machine::{Exchange, Machine, Next, Stop},
};
use ratified_etcd_model::Etcd;

use crate::support::{LAYOUT, batch, owned_partition};

const LIMIT: usize = 4 << 20;

/// Runs a machine and counts the responses that exceeded the limit.
fn run<M: Machine>(etcd: &mut Etcd, machine: M, limit: usize) -> Result<(M::Done, usize), Stop> {
    let (mut exchange, mut rejected) = (Exchange::new(machine, Duration::ZERO), 0);
    loop {
        let answer = etcd.txn(&exchange.command(Duration::ZERO, etcd.revision())).unwrap();
        let pairs = (0..answer.results.len()).flat_map(|place| answer.found(place));
        let bytes: usize = pairs.map(|(key, value)| key.len() + value.len()).sum();
        let message = format!("grpc: received message larger than max ({bytes} vs. {limit})");
        rejected += usize::from(bytes > limit);
        let heard = if bytes > limit { Err(Fault::Error { code: 8, message }) } else { Ok(answer) };
        if let Next::Done(done) = exchange.heard(Duration::ZERO, heard)? {
            return Ok((done, rejected));
        }
    }
}

#[test]
fn large_log_entries_records_and_cells_are_read_in_smaller_pages() {
    let (mut etcd, hold, mut log) = owned_partition();
    let (value, mut numbers) = ("x".repeat(400_000), 1..);
    for round in 1..=2 {
        for client in 0..12 {
            let changes = [format!("c{client}/{round}={value}"), format!("p{client}/{round}={value}")];
            let batch = batch(numbers.next().unwrap(), &[&changes[0], &changes[1]]);
            log.appended(etcd.run(log.append(hold.clone(), batch, MAX_ENTRY_BYTES).unwrap()).unwrap());
        }
        let loading = Loading::new(hold.clone(), Partitions::ONE, LAYOUT);
        let (before, rejected) = run(&mut etcd, loading.clone(), LIMIT).unwrap();
        assert_eq!(before.records.len(), 24 * round);
        assert!((1..=5).contains(&rejected), "{rejected}");
        let (folded, rejected) = run(&mut etcd, log.fold(hold.clone()).unwrap(), LIMIT).unwrap();
        assert_eq!(rejected > 0, round == 2, "only the second fold has cells to read");
        log.folded(folded);
        assert!(run(&mut etcd, loading, LIMIT).unwrap().0.records == before.records);
    }
}

#[test]
fn a_limit_that_no_page_fits_is_a_permanent_error() {
    let (mut etcd, hold, _) = owned_partition();
    let loaded = run(&mut etcd, Loading::new(hold, Partitions::ONE, LAYOUT), 1);
    assert!(matches!(loaded, Err(Stop::Refused(problem)) if problem.contains("larger than max")));
}
