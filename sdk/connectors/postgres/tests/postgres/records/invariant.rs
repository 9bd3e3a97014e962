//! Generated jobs against a model that takes one input at a time, and knows nothing of batches or checkpoints.

use std::sync::atomic::{AtomicI32, Ordering};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use ratified::sinks::{
    composite::Composite,
    file::{FileSink, read_target},
};
use ratified_postgres::spi::PostgresTuning as _;

use super::*;

const SEEDS: u64 = 10;

/// The sinks of a job.
struct Setup {
    postgres: Option<Staging>,
    has_files: bool,
    has_keys: bool,
}

impl Setup {
    fn accepts(&self, stored: &[Row], row: &Row) -> bool {
        let has = |table, id| stored.iter().any(|other| (other.table, other.id) == (table, id));
        let fits_keys = !has(row.table, row.id) && row.parent.is_none_or(|id| has(1, id));
        let fits_table = row.amount >= 0.0 && (fits_keys || !self.has_keys);
        (fits_table || self.postgres.is_none()) && (row.amount.is_finite() || !self.has_files)
    }

    fn expected(&self, inputs: &[Vec<Row>]) -> Vec<Row> {
        let mut stored = Vec::new();
        for (number, rows) in (0..).zip(inputs) {
            let before = stored.len();
            for row in rows {
                if !self.accepts(&stored, row) {
                    stored.truncate(before);
                    stored.push(dead_letter(number));
                    break;
                }
                stored.push(row.clone());
            }
        }
        sorted(stored)
    }
}

fn sorted(mut rows: Vec<Row>) -> Vec<Row> {
    rows.sort_by_key(|row| (row.table, row.id, row.parent, row.amount.to_bits()));
    rows
}

/// Rows refer to recent orders and repeat recent items, including those of inputs that are rejected.
fn generate(rng: &mut StdRng) -> Vec<Vec<Row>> {
    let bad_share = *[0.0, 0.03, 0.1, 0.4].choose(rng).unwrap();
    let mut id = 0;
    let mut last_order = None;
    let mut last_item = 0;
    let mut row = |rng: &mut StdRng| {
        id += 1;
        let mut row = match last_order {
            Some(parent) if rng.random_bool(0.5) => item(id, parent),
            parent => Row { parent: parent.filter(|_| rng.random_bool(0.3)), ..order(id) },
        };
        match rng.random_bool(bad_share).then(|| rng.random_range(0..4)) {
            None => {}
            Some(0) => row.amount = -1.0,
            Some(1) => row.amount = f64::INFINITY,
            Some(2) => row.parent = Some(-1),
            Some(_) => (row.table, row.id) = (0, last_item),
        }
        if row.table == 0 {
            last_item = row.id
        } else {
            last_order = Some(row.id)
        }
        row
    };
    (0..rng.random_range(20..50)).map(|_| (0..rng.random_range(0..4)).map(|_| row(rng)).collect()).collect()
}

/// Runs the job to its end, after up to two crashes. Every run has other sizes.
async fn run<S: TwoPhaseSink<Record = Row> + Clone>(shop: &Shop, sink: S, inputs: &[Vec<Row>], rng: &mut StdRng) {
    for crashes_left in (0..rng.random_range(1..4)).rev() {
        let points = AtomicI32::new(if crashes_left > 0 { rng.random_range(0..15) } else { i32::MAX });
        let mut size = || *[1, 3, 8, 20, 512].choose(rng).unwrap();
        let write_size = size();
        let crash = move |_| {
            if points.fetch_sub(1, Ordering::Relaxed) == 0 {
                std::panic::resume_unwind(Box::new("crash"));
            }
        };
        let job = shop.job_on(sink.clone(), inputs);
        let job = job.sink_options(move |options| options.batch_records(write_size).on_point(crash));
        let job = job.batch_records(size()).checkpoint_records(size() as u64);
        let ended = tokio::spawn(job.run()).await;
        assert!(crashes_left > 0 || matches!(ended, Ok(Ok(_))), "{ended:?}");
    }
}

fn parse(lines: &str) -> Vec<Row> {
    sorted(lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect())
}

fn in_tables(shop: &Shop) -> Vec<Row> {
    let query = "SELECT 0, * FROM items UNION ALL SELECT 1, * FROM orders UNION ALL SELECT 2, * FROM rejects";
    let row = |line: &str| {
        let fields: Vec<_> = line.split('|').collect();
        let table = fields[0].parse().unwrap();
        let id = fields[1].parse().unwrap();
        Row { table, id, parent: fields[2].parse().ok(), amount: fields[3].parse().unwrap() }
    };
    sorted(shop.server.sql(query).lines().map(row).collect())
}

async fn check(first_seed: u64, setup: impl Fn(u64) -> Setup) {
    let mut shop = Shop::start().await;
    for seed in first_seed..first_seed + SEEDS {
        println!("seed {seed}");
        let rng = &mut StdRng::seed_from_u64(seed);
        let setup = setup(seed);
        let timing = ["", "", "DEFERRABLE INITIALLY DEFERRED"].choose(rng).unwrap();
        let keys = format!("{FOREIGN_KEY} {timing}; ALTER TABLE orders ADD FOREIGN KEY (parent) REFERENCES orders");
        shop.reset(if setup.has_keys { &keys } else { NO_KEYS });
        let inputs = generate(rng);
        let target = || "rows".parse().unwrap();
        let files = FileSink::json_lines(shop.files(), target()).build().unwrap();
        let latency = *[0, 5, 20].choose(rng).unwrap();
        let buffer = *[1, 40, 1 << 18].choose(rng).unwrap();
        let copy = |row: &Row, rows: &mut Vec<Row>| rows.push(row.clone());
        match setup.postgres.map(|staging| shop.sink(staging, latency).buffer_bytes(buffer).build().unwrap()) {
            None => run(&shop, files, &inputs, rng).await,
            Some(tables) if setup.has_files => {
                let both = Composite::builder().member("files", files, copy).member("tables", tables, copy);
                run(&shop, both.build().unwrap(), &inputs, rng).await;
            }
            Some(tables) => run(&shop, tables, &inputs, rng).await,
        }
        let expected = setup.expected(&inputs);
        if setup.postgres.is_some() {
            assert_eq!(in_tables(&shop), expected, "tables, seed {seed}");
        }
        if setup.has_files {
            let lines = String::from_utf8(read_target(&shop.files(), &target()).unwrap()).unwrap();
            let letters = in_tables(&shop).into_iter().filter(|row| row.table == 2).collect();
            assert_eq!([parse(&lines), letters].concat(), expected, "files, seed {seed}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prepared_transactions_agree_with_the_model() {
    check(0, |_| Setup { postgres: Some(Staging::Prepared), has_files: false, has_keys: true }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ledger_agrees_with_the_model() {
    check(1000, |_| Setup { postgres: Some(Staging::Ledger), has_files: false, has_keys: true }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_agree_with_the_model() {
    check(2000, |_| Setup { postgres: None, has_files: true, has_keys: true }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_composite_agrees_with_the_model() {
    let staging = |seed: u64| if seed.is_multiple_of(2) { Staging::Prepared } else { Staging::Ledger };
    check(3000, |seed| Setup { postgres: Some(staging(seed)), has_files: true, has_keys: true }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn screened_tables_agree_with_the_model() {
    let staging = |seed: u64| if seed.is_multiple_of(3) { Staging::Ledger } else { Staging::Prepared };
    check(4000, |seed| Setup { postgres: Some(staging(seed)), has_files: seed.is_multiple_of(2), has_keys: false })
        .await;
}
