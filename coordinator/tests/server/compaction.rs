//! Log compaction with the real state machine, writer pipeline and embedded store. The log stays bounded, and a crash
//! at any batch recovers exactly the synced records.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use ratified_coordinator::spi::{
    SystemClock,
    store::{Batch, EmbeddedOptions, EmbeddedStore, Store},
    writer::{BatchCapacity, Loaded, Pipeline, RandomIds, load},
};
use ratified_core::{Input, Limits, Now, Request, Ticket, TxnCall, Uptime};
use ratified_protocol::{BeginRequest, CommitRequest, Epoch, Incarnation, OpenRequest, Payload, TxnId};
use uuid::Uuid;

const SEGMENT_BYTES: u64 = 65_536;
const CAPACITY: BatchCapacity = BatchCapacity { requests: 100, bytes: 1 << 20 };

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// Retains few outcomes, so that most of the log becomes garbage.
fn limits() -> Limits {
    Limits { persist_count: 4, max_outcomes_per_client: 8, ..Limits::default() }
}

fn open(dir: &Path) -> EmbeddedStore {
    let mut options = EmbeddedOptions::new(dir);
    options.segment_bytes = SEGMENT_BYTES;
    options.mark_interval = Duration::ZERO;
    EmbeddedStore::open(options).unwrap()
}

fn load_records(dir: &Path) -> Records {
    let mut records = Records::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        records.insert(key.to_vec(), value.to_vec());
        Ok(())
    };
    open(dir).load(&mut visit).unwrap();
    records
}

/// Applies a batch to the reference model.
fn apply(model: &mut Records, batch: &Batch) {
    for change in &batch.changes {
        match &change.value {
            Some(value) => model.insert(change.key.clone(), value.clone()),
            None => model.remove(&change.key),
        };
    }
}

/// Copies a data directory while its store is open, leaving out the preallocated segment `next`.
fn copy_live_store(from: &Path, to: &Path) {
    fs::create_dir_all(to.join("log")).unwrap();
    for name in ["STORE", "MARK"] {
        fs::copy(from.join(name), to.join(name)).unwrap();
    }
    let names = fs::read_dir(from.join("log")).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<_> = names.filter(|name| name != "next").collect();
    // The store may be deleting segments, oldest first. Copying the newest first leaves no gap.
    names.sort();
    for name in names.into_iter().rev() {
        let _ = fs::copy(from.join("log").join(&name), to.join("log").join(&name));
    }
}

/// Applies step `n` for client `n mod 5`. The first five steps open the clients. Each later step begins and commits a
/// transaction.
fn step(pipeline: &mut Pipeline, n: u64) {
    let now = Now { uptime: Uptime::from_millis(n), ..Now::default() };
    let client = format!("client-{}", n % 5).parse().unwrap();
    let mut submit = |request| pipeline.step(now, Input::Request { ticket: Ticket(n), request }, 100).unwrap();
    if n <= 5 {
        let incarnation = Incarnation::new(Uuid::from_u128(1));
        let body = OpenRequest { create: true, ..OpenRequest::new(incarnation) };
        submit(Request::Open { client, body, by: None });
        return;
    }
    // A UUIDv7 with `n` as its timestamp.
    let mut id = [0; 16];
    id[..8].copy_from_slice(&(n << 16 | 0x7000).to_be_bytes());
    id[8] = 0x80;
    let txn_id = TxnId::from_bytes(id).unwrap();
    let begin = TxnCall::Begin(BeginRequest { epoch: Some(Epoch::FIRST), ..BeginRequest::default() });
    submit(Request::Txn { client: client.clone(), txn_id, call: begin, wait_ms: 0 });
    let payload = Payload::new(vec![7; 300]);
    let commit = CommitRequest { epoch: Some(Epoch::FIRST), payload: Some(payload), ..CommitRequest::default() };
    submit(Request::Txn { client, txn_id, call: TxnCall::Commit(commit), wait_ms: 0 });
}

#[test]
fn log_stays_bounded_and_a_crash_recovers_the_synced_records() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Records::new();
    let mut max_log_bytes = 0;
    let mut compactions = 0;
    for start in 0..4_u64 {
        let mut store = open(dir.path());
        let clock = SystemClock::new();
        let Loaded { mut pipeline, claim, .. } =
            load(&mut store, limits(), CAPACITY, &clock, RandomIds::generate()).unwrap();
        model = match start {
            0 => records_after_crash(dir.path()),
            _ => {
                // A load may change only the meta records, whose keys start with 1.
                let loaded = records_after_crash(dir.path());
                let without_meta = |records: &Records| {
                    records
                        .iter()
                        .filter(|(key, _)| key[0] != 1)
                        .map(|(key, value)| (key.clone(), value.clone()))
                        .collect::<Records>()
                };
                assert_eq!(without_meta(&loaded), without_meta(&model), "start {start}");
                loaded
            }
        };
        let status = store.status();
        for n in start * 500 + 1..=(start + 1) * 500 {
            step(&mut pipeline, n);
            let batch = pipeline.seal().unwrap().unwrap();
            if batch.rewritten_since.is_some() {
                compactions += 1;
            }
            apply(&mut model, &batch);
            store.write(claim, batch).unwrap();
            store.sync().unwrap();
            pipeline.synced();
            pipeline.take_released();
            max_log_bytes = max_log_bytes.max(status.log_bytes());
            if n % 29 == 0 {
                assert_eq!(records_after_crash(dir.path()), model, "crash after batch {n}");
            }
        }
    }
    let live_bytes: usize = model.iter().map(|(key, value)| key.len() + value.len()).sum();
    let bound = 4 * live_bytes as u64 + SEGMENT_BYTES;
    println!("{compactions} compactions, at most {max_log_bytes} log bytes for {live_bytes} live bytes, bound {bound}");
    assert!((10..60).contains(&compactions), "{compactions} compactions; expected about one per segment");
    assert!(max_log_bytes <= bound, "{max_log_bytes} log bytes for {live_bytes} live bytes");
    let segments = fs::read_dir(dir.path().join("log")).unwrap().count();
    assert!(segments <= 5, "{segments} files");
}

/// Returns the records that a restart would load if the process were killed at this moment.
fn records_after_crash(dir: &Path) -> Records {
    let copy_dir = tempfile::tempdir().unwrap();
    copy_live_store(dir, copy_dir.path());
    load_records(copy_dir.path())
}
