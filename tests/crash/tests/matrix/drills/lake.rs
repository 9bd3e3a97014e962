//! A lake table that a foreign writer appends to throughout. Before every other start of the job, the table is
//! compacted, expired and vacuumed. The job also loses responses, sends requests late and races a second committer.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use ratified_crash::{
    Ended, Settings,
    check::{compare, read_files},
    job::{Connector, JobSpec, OUT, Row, Variant},
    plan::{Fault, PlannedFault},
};
use ratified_servers::{
    IcebergCatalog, SeaweedFs,
    table_tool::{TableTool, spark_lines},
};
use serde_json::{Value, json};

use super::{Drill, Events, Repeated, catches_a_lost_commit, run, schedule, sized};
use crate::{
    case::{Case, Checked, Destination},
    lake::parse_lines,
};

const POINTS: [&str; 7] =
    ["begun", "pre-committed", "decided", "out.Copied", "out.Attempted", "out.ReceiptWritten", "applied"];
const FAULTS: [Fault; 5] =
    [Fault::KillJob, Fault::KillJob, Fault::KillJob, Fault::KillJobAndCoordinator, Fault::KillCoordinator];
const IN_JOB: [&str; 3] = ["lost responses", "late requests", "raced commits"];
const AROUND_JOB: [&str; 3] = ["foreign appends", "maintenance runs", "filtered reads"];

enum Store {
    /// On the local disk, or in this S3 server.
    Delta(Option<SeaweedFs>),
    Iceberg(IcebergCatalog),
}

/// Another program that writes to the table. Its rows have negative numbers.
struct Foreign {
    tool: TableTool,
    appends: AtomicI64,
}

impl Foreign {
    fn append(&self) {
        let number = self.appends.fetch_add(1, Ordering::Relaxed) + 1;
        self.tool.call("append", json!([[{"n": -number, "value": 0.0, "parity": number % 2}]]));
    }
}

struct Table {
    writer: Option<Repeated<()>>,
    foreign: Arc<Foreign>,
    store: Store,
    format: &'static str,
    /// How the readers find the table of the current pass.
    address: Value,
    spark: bool,
    /// The seed of the faults in the job's next process.
    seed: u64,
}

impl Table {
    fn new(store: Store, settings: &Settings) -> Self {
        let (format, address) = match &store {
            Store::Delta(_) => ("delta", json!({"uri": ""})),
            Store::Iceberg(catalog) => {
                ("iceberg", json!({"uri": catalog.url(), "table": "", "properties": catalog.properties()}))
            }
        };
        let foreign = Arc::new(Foreign { tool: TableTool::start(format, address.clone()), appends: AtomicI64::new(0) });
        Self { writer: None, foreign, store, format, address, spark: settings.spark, seed: settings.seed }
    }
}

fn s3_properties(server: &SeaweedFs) -> Vec<(String, String)> {
    let properties = [
        ("aws_endpoint", &*format!("http://{}", server.address())),
        ("aws_allow_http", "true"),
        ("aws_region", "us-east-1"),
        ("aws_access_key_id", "drill"),
        ("aws_secret_access_key", "secret"),
        ("aws_skip_signature", "true"),
    ];
    properties.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

impl Destination for Table {
    fn connector(&self) -> Connector {
        if let Store::Iceberg(catalog) = &self.store { Connector::Iceberg(catalog.url()) } else { Connector::Delta }
    }

    fn steps(&self) -> &[&str] {
        &[]
    }

    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        if part == OUT { split(self.foreign.tool.lines()).1 } else { read_files(&job.dir.join(part)) }
    }
}

/// The numbers of the foreign rows in ascending order, and the job's rows.
fn split(lines: Vec<String>) -> (Vec<u64>, Vec<Row>) {
    let foreign: Vec<_> = lines.iter().filter_map(|line| Some(line.strip_prefix('-')?.to_owned())).collect();
    let own: Vec<_> = lines.into_iter().filter(|line| !line.starts_with('-')).collect();
    (parse_lines(&foreign).iter().map(|row| row.n).collect(), parse_lines(&own))
}

impl Drill for Table {
    fn schedules(&self, seed: u64, kills: usize) -> Vec<Vec<PlannedFault>> {
        vec![schedule(seed, kills, &POINTS, &FAULTS, 400)]
    }

    fn begin(&mut self, job: &mut JobSpec) {
        let (table, properties) = match &self.store {
            Store::Delta(None) => (job.out().display().to_string(), Vec::new()),
            Store::Delta(Some(server)) => (format!("s3://lake/{}", job.name), s3_properties(server)),
            Store::Iceberg(catalog) => (format!("drill.{}", job.name), catalog.properties()),
        };
        let uri = if let Store::Iceberg(catalog) = &self.store { catalog.url() } else { table.clone() };
        self.address = json!({"uri": uri, "table": table, "properties": properties});
        job.variant = Some(Variant::Lake { table, properties, seed: 0 });
        // A job without input creates the table, which the foreign writer needs.
        let creator = JobSpec { name: "creator".to_owned(), records: 0, ..job.in_state_dir("creator") };
        assert_eq!(creator.run(), Ended::Finished, "see creator.log in {}", job.dir.display());
        self.foreign.tool.call("open", json!([self.address]));
        self.foreign.appends.store(0, Ordering::Relaxed);
        let foreign = self.foreign.clone();
        self.writer = Some(Repeated::start(Duration::from_millis(300), move || {
            let start = Instant::now();
            foreign.append();
            // On a slow machine, a fixed pause would starve the job.
            thread::sleep(4 * start.elapsed());
        }));
    }

    fn before_start(&mut self, job: &mut JobSpec, events: &mut Events) {
        self.seed = self.seed.wrapping_add(1);
        if let Some(Variant::Lake { seed, .. }) = &mut job.variant {
            *seed = self.seed;
        }
        if self.seed.is_multiple_of(2) {
            // Cleanup has no minimum file age here, so an append first invalidates any request of the dead job.
            self.foreign.append();
            self.foreign.tool.call("maintain", json!([]));
            events.add("maintenance runs", 1);
        }
    }

    fn check(case: &mut Case<'_, Self>, events: &mut Events) -> Checked {
        case.harness.destination.writer.take().unwrap().stop();
        let log = case.trial.ended.as_ref().unwrap().log();
        for fault in IN_JOB {
            events.add(fault, log.matches(&format!("injected: {fault}")).count());
        }
        case.check()?;
        let Self { foreign, format, address, spark, .. } = &case.harness.destination;
        let appends = foreign.appends.load(Ordering::Relaxed) as u64;
        events.add("foreign appends", appends as usize);
        let spark = spark.then(|| ("Spark", spark_lines(format, address)));
        for (reader, lines) in [("Python", foreign.tool.lines())].into_iter().chain(spark) {
            let (numbers, rows) = split(lines);
            compare(&case.job.expected(OUT), &rows).map_err(|why| case.failure(&format!("{reader}: {why}")))?;
            let is_whole = numbers.iter().copied().eq(1..=appends);
            case.require(is_whole, || format!("{reader}: {appends} foreign appends left the rows {numbers:?}"))?;
        }
        let (filters, wrong) = foreign.tool.check_filters(1);
        events.add("filtered reads", filters as usize);
        case.require(wrong.is_empty(), || format!("filtered reads differ from a full scan: {wrong:?}"))
    }
}

fn survives(store: Store) -> Checked {
    run(sized(11, 32, 480, 40), |settings| Table::new(store, settings), &[IN_JOB, AROUND_JOB].concat())
}

#[cfg(feature = "delta")]
mod delta {
    use super::*;

    #[test]
    fn slow_local() -> Checked {
        survives(Store::Delta(None))
    }

    #[test]
    #[ignore = "scripts/campaign lake"]
    fn slow_s3() -> Checked {
        let server = SeaweedFs::start();
        server.make_bucket("lake");
        survives(Store::Delta(Some(server)))
    }

    #[test]
    fn slow_a_lost_commit_is_caught() {
        catches_a_lost_commit(Table::new(Store::Delta(None), &Settings::default()), "out: lost rows");
    }
}

#[cfg(feature = "iceberg")]
mod iceberg {
    use super::*;

    #[test]
    fn slow_local() -> Checked {
        survives(Store::Iceberg(IcebergCatalog::apache()))
    }

    #[test]
    #[ignore = "scripts/campaign lake"]
    fn slow_s3() -> Checked {
        survives(Store::Iceberg(IcebergCatalog::seaweedfs()))
    }

    #[test]
    fn slow_a_lost_commit_is_caught() {
        catches_a_lost_commit(
            Table::new(Store::Iceberg(IcebergCatalog::apache()), &Settings::default()),
            "out: lost rows",
        );
    }
}
