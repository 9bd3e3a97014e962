//! Change capture while pgbench writes to the source and a reader checks the balances in the target. Both databases are
//! killed, and a third of the kills hit the snapshot.

use std::{process::Command, time::Duration};

use ratified_crash::{
    job::{Connector, JobSpec, PostgresMode, Row, Variant},
    plan::{Fault, PlannedFault},
};
use ratified_servers::{Postgres, process::wait_for};

use super::{Drill, Events, Repeated, catches_a_lost_commit, run, schedule, sized};
use crate::{
    case::{Case, Checked, Destination},
    postgres::{NO_FSYNC, Tables},
};

const FAULTS: [Fault; 5] =
    [Fault::KillJob, Fault::KillCoordinator, Fault::KillJobAndCoordinator, Fault::KillServer(0), Fault::KillServer(1)];
const TABLES: [&str; 4] = ["pgbench_accounts", "pgbench_branches", "pgbench_tellers", "pgbench_history"];
/// The log has no key, so only the job's transactions prevent duplicates.
const LOG: &str = "CREATE TABLE public.change_log (lsn bigint, index bigint, operation text, name text, new_row text)";
/// Returns no row while the target is empty.
const BALANCES: &str = "SELECT (accounts = 100000 AND a = b AND b = t AND t = coalesce(h, 0)) IS TRUE FROM \
     (SELECT count(*) AS accounts, sum(abalance) AS a FROM pgbench_accounts) AS a, \
     (SELECT sum(bbalance) AS b FROM pgbench_branches) AS b, (SELECT sum(tbalance) AS t FROM pgbench_tellers) AS t, \
     (SELECT sum(delta) AS h FROM pgbench_history) AS h WHERE coalesce(a, b, t, h) IS NOT NULL";
/// Each count must be 0. A pgbench transaction changes one row of each table.
const DEFECTS: [(&str, &str); 4] = [
    ("changes logged twice", "SELECT count(*) - count(DISTINCT (lsn, index)) FROM change_log"),
    (
        "transactions logged incompletely",
        "SELECT count(*) FROM (SELECT FROM change_log WHERE operation <> 'Snapshot' GROUP BY lsn \
         HAVING count(*) <> 4 OR count(DISTINCT name) <> 4) AS wrong",
    ),
    (
        "snapshot rows missing or extra",
        "SELECT abs(count(*) - 100011) FROM change_log WHERE operation = 'Snapshot' AND name <> 'pgbench_history'",
    ),
    ("prepared transactions left", "SELECT count(*) FROM pg_prepared_xacts"),
];
const HISTORY: &str = "(SELECT concat_ws(' ', tid, bid, aid, delta, mtime) FROM pgbench_history)";
const LOGGED_HISTORY: &str = "(SELECT new_row FROM change_log WHERE name = 'pgbench_history')";

struct Pgbench {
    /// The writer and the reader of the current pass.
    load: Option<[Repeated<Vec<u8>>; 2]>,
    source: Postgres,
    target: Tables,
}

impl Pgbench {
    fn start() -> Self {
        let source = Postgres::start_with(&[NO_FSYNC, ("wal_level", "logical")]);
        let initialized = Postgres::program("pgbench").args(["-i", &source.url()]).output().unwrap();
        assert!(initialized.status.success(), "pgbench -i failed; check the PostgreSQL installation");
        source.sql("CREATE PUBLICATION bench FOR ALL TABLES");
        let target = Tables::start(PostgresMode::Prepared);
        target.server.sql(&(source.schema() + LOG));
        Self { load: None, source, target }
    }
}

impl Destination for Pgbench {
    fn connector(&self) -> Connector {
        Connector::Mirror { source: self.source.url(), target: self.target.server.url() }
    }

    fn steps(&self) -> &[&str] {
        &[]
    }

    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        self.target.read(job, part)
    }
}

impl Drill for Pgbench {
    fn schedules(&self, seed: u64, kills: usize) -> Vec<Vec<PlannedFault>> {
        let stream = ["begun", "pre-committed", "decided", "applied", "acked"];
        vec![
            schedule(seed, kills / 3, &["read", "mirrored", "logged"], &FAULTS, 700),
            schedule(seed, kills - kills / 3, &stream, &FAULTS, 700),
        ]
    }

    fn begin(&mut self, job: &mut JobSpec) {
        job.variant = Some(Variant::Capture { follows: true });
        job.interval = Some(Duration::from_millis(100));
        job.per_txn = 10_000;
        self.target.create(job);
        let mut pgbench = Postgres::program("pgbench");
        let mut psql = Postgres::program("psql");
        pgbench.args(["--no-vacuum", "--client=2", "--time=1", "--rate", &job.records.to_string(), &self.source.url()]);
        psql.args(["-XAtc", BALANCES, &self.target.server.url()]);
        // Both programs fail while their server is down.
        let repeat = |mut program: Command, pause_ms| {
            Repeated::start(Duration::from_millis(pause_ms), move || program.output().unwrap().stdout)
        };
        self.load = Some([repeat(pgbench, 20), repeat(psql, 100)]);
    }

    fn crash_server(&mut self, server: usize, _: &JobSpec) -> String {
        let (name, server) =
            if server == 0 { ("source", &mut self.source) } else { ("target", &mut self.target.server) };
        server.crash();
        format!("{name} killed")
    }

    fn check(case: &mut Case<'_, Self>, events: &mut Events) -> Checked {
        let [writer, reader] = case.harness.destination.load.take().unwrap();
        writer.stop();
        case.job.variant = Some(Variant::Capture { follows: false });
        case.finish().unwrap();
        let reads: Vec<_> = reader.stop().iter().filter_map(|output| output.first().copied()).collect();
        case.require(!reads.is_empty() && !reads.contains(&b'f'), || {
            "a reader saw unequal balances, or none".to_owned()
        })?;
        events.add("reads with equal balances", reads.len());

        let source = &case.harness.destination.source;
        let target = &case.harness.destination.target.server;
        for (original, copy) in TABLES.map(|table| (table, table)).into_iter().chain([(HISTORY, LOGGED_HISTORY)]) {
            case.require(source.checksum(original) == target.checksum(copy), || {
                format!("{copy} differs from the source")
            })?;
        }
        for (defect, query) in DEFECTS {
            let count = target.sql(query);
            case.require(count == "0", || format!("{defect}: {count}"))?;
        }
        let streamed = target.sql("SELECT count(*) FROM change_log WHERE operation <> 'Snapshot'").parse().unwrap();
        case.require(streamed > 0, || "no change was streamed".to_owned())?;
        events.add("changes streamed", streamed);

        let drop_slot = format!("SELECT pg_drop_replication_slot('{}')", case.job.name);
        wait_for("the slot to be released", || source.try_sql(&drop_slot).ok());
        target.sql(&format!("TRUNCATE change_log, {}; DROP SCHEMA ratified CASCADE", TABLES.join(", ")));
        Ok(())
    }
}

#[test]
fn slow_pgbench() -> Checked {
    run(sized(15, 7, 50, 0), |_| Pgbench::start(), &["source killed", "target killed"])
}

#[test]
fn slow_a_lost_commit_is_caught() {
    catches_a_lost_commit(Pgbench::start(), "differs from the source");
}
