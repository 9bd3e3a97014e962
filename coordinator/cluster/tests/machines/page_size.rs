//! Loads and folds through a gateway that limits the size of responses.

use std::time::Duration;

use ratified_cluster::{
    Partitions,
    etcd::EtcdError,
    limits::MAX_ENTRY_BYTES,
    log::LoadPartition,
    machine::{Driver, Machine, MachineError, NextAction},
};
use ratified_etcd_model::Etcd;

use crate::support::{LAYOUT, batch, owned_partition};

const LIMIT: usize = 4 << 20;

/// Runs a machine and counts the responses that exceeded the limit.
fn run<M: Machine>(etcd: &mut Etcd, machine: M, limit: usize) -> Result<(M::Done, usize), MachineError> {
    let (mut exchange, mut rejected) = (Driver::new(machine, Duration::ZERO), 0);
    loop {
        let answer = etcd.txn(&exchange.command(Duration::ZERO, etcd.revision())).unwrap();
        let pairs = (0..answer.results.len()).flat_map(|place| answer.key_values(place));
        let bytes: usize = pairs.map(|(key, value)| key.len() + value.len()).sum();
        let message = format!("grpc: received message larger than max ({bytes} vs. {limit})");
        rejected += usize::from(bytes > limit);
        let heard = if bytes > limit { Err(EtcdError::Error { code: 8, message }) } else { Ok(answer) };
        if let NextAction::Done(done) = exchange.handle_response(Duration::ZERO, heard)? {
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
            log.finish_append(etcd.run(log.append(hold.clone(), batch, MAX_ENTRY_BYTES).unwrap()).unwrap());
        }
        let loading = LoadPartition::new(hold.clone(), Partitions::ONE, LAYOUT);
        let (before, rejected) = run(&mut etcd, loading.clone(), LIMIT).unwrap();
        assert_eq!(before.records.len(), 24 * round);
        assert!((1..=5).contains(&rejected), "{rejected}");
        let (folded, rejected) = run(&mut etcd, log.start_compaction(hold.clone()).unwrap(), LIMIT).unwrap();
        assert_eq!(rejected > 0, round == 2, "only the second fold has cells to read");
        log.finish_compaction(folded);
        assert!(run(&mut etcd, loading, LIMIT).unwrap().0.records == before.records);
    }
}

#[test]
fn a_limit_that_no_page_fits_is_a_permanent_error() {
    let (mut etcd, hold, _) = owned_partition();
    let loaded = run(&mut etcd, LoadPartition::new(hold, Partitions::ONE, LAYOUT), 1);
    assert!(matches!(loaded, Err(MachineError::Refused(problem)) if problem.contains("larger than max")));
}
