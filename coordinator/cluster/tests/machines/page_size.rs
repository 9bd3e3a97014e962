//! Loading and compacting a partition through an etcd gateway that limits the size of responses. When a response is too
//! large, the operation must be retried with fewer keys.

use std::time::Duration;

use ratified_cluster::{
    etcd::EtcdError,
    limits::MAX_ENTRY_BYTES,
    log::LoadPartition,
    machine::{Driver, Machine, MachineError, NextAction},
    partition::Partitions,
};
use ratified_etcd_model::Etcd;

use crate::support::{LAYOUT, batch, owned_partition};

const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// Runs an etcd operation, and replaces each response above `limit` bytes with the gateway's error. Returns the
/// operation's result and the number of responses that were rejected.
fn run_with_limit<M: Machine>(etcd: &mut Etcd, machine: M, limit: usize) -> Result<(M::Done, usize), MachineError> {
    let mut driver = Driver::new(machine, Duration::ZERO);
    let mut rejected = 0;
    loop {
        let response = etcd.txn(&driver.command(Duration::ZERO, etcd.revision())).unwrap();
        let pairs = (0..response.results.len()).flat_map(|index| response.key_values(index));
        let bytes: usize = pairs.map(|(key, value)| key.len() + value.len()).sum();
        let result = if bytes > limit {
            rejected += 1;
            let message = format!("grpc: received message larger than max ({bytes} vs. {limit})");
            // 8 is gRPC's RESOURCE_EXHAUSTED.
            Err(EtcdError::Error { code: 8, message })
        } else {
            Ok(response)
        };
        if let NextAction::Done(output) = driver.handle_response(Duration::ZERO, result)? {
            return Ok((output, rejected));
        }
    }
}

/// Compaction gives each record `p<client>/...` its own etcd key. It packs all of a client's records `c<client>/...`
/// into one value, a *cell*, which the next compaction must read in order to update it.
#[test]
fn large_log_entries_records_and_cells_are_read_in_smaller_pages() {
    let (mut etcd, token, mut log) = owned_partition();
    let value = "x".repeat(400_000);
    let mut batch_numbers = 1..;
    for round in 1..=2 {
        // Append two large records for each of 12 clients. Together they far exceed one response.
        for client in 0..12 {
            let changes = [format!("c{client}/{round}={value}"), format!("p{client}/{round}={value}")];
            let batch = batch(batch_numbers.next().unwrap(), &[&changes[0], &changes[1]]);
            log.finish_append(etcd.run(log.append(token.clone(), batch, MAX_ENTRY_BYTES).unwrap()).unwrap());
        }
        // A load succeeds after a few rejected pages, and returns the 24 records of each round so far.
        let load = LoadPartition::new(token.clone(), Partitions::ONE, LAYOUT);
        let (before, rejected) = run_with_limit(&mut etcd, load.clone(), MAX_RESPONSE_BYTES).unwrap();
        assert_eq!(before.records.len(), 24 * round);
        // Each rejection quarters the page, so even the largest page, 500 keys, shrinks to one key within five.
        assert!((1..=5).contains(&rejected), "{rejected}");
        // A compaction succeeds too. In round 1 no cells exist yet, so its reads are empty. In round 2 it reads 12
        // cells of 400 kB, which exceed the limit.
        let (finished, rejected) =
            run_with_limit(&mut etcd, log.start_compaction(token.clone()).unwrap(), MAX_RESPONSE_BYTES).unwrap();
        assert_eq!(rejected > 0, round == 2, "only the second compaction reads existing cells");
        log.finish_compaction(finished);
        // A load of the compacted partition returns the same records.
        assert!(run_with_limit(&mut etcd, load, MAX_RESPONSE_BYTES).unwrap().0.records == before.records);
    }
}

#[test]
fn load_fails_permanently_if_even_the_smallest_page_is_too_large() {
    let (mut etcd, token, _) = owned_partition();
    // No response fits in 1 byte, so the load must give up (`Rejected`) instead of retrying forever.
    let loaded = run_with_limit(&mut etcd, LoadPartition::new(token, Partitions::ONE, LAYOUT), 1);
    assert!(matches!(loaded, Err(MachineError::Rejected(message)) if message.contains("larger than max")));
}
