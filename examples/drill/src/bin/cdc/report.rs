//! Compares the target with the source.

use std::{collections::BTreeMap, fmt};

use ratified_drill::{DrillError, Findings, Survived, of_subject};
use ratified_servers::Postgres;

pub(crate) const TABLES: [&str; 4] = ["pgbench_accounts", "pgbench_branches", "pgbench_tellers", "pgbench_history"];
/// Each pgbench transaction changes one row of each table, and leaves a history row on the source.
const LOG_FAULTS: [(&str, &str); 3] = [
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
];
const HISTORY: &str = "(SELECT concat_ws(' ', tid, bid, aid, delta, mtime) FROM pgbench_history)";
const LOGGED_HISTORY: &str = "(SELECT new_row FROM change_log WHERE name = 'pgbench_history')";

#[derive(Default)]
pub(crate) struct MirrorFindings {
    pub(crate) reads: Vec<bool>,
    streamed: u64,
    faults: BTreeMap<&'static str, u64>,
}

impl MirrorFindings {
    pub(crate) fn compare(&mut self, source: &Postgres, target: &Postgres) -> Result<(), DrillError> {
        let count = |sql| target.sql(sql).parse::<u64>().map_err(of_subject);
        let mut add = |fault, count| *self.faults.entry(fault).or_default() += count;
        for table in TABLES {
            add("tables that differ", u64::from(source.checksum(table) != target.checksum(table)));
        }
        add(
            "logs that differ from pgbench_history",
            u64::from(source.checksum(HISTORY) != target.checksum(LOGGED_HISTORY)),
        );
        add("prepared transactions left", count("SELECT count(*) FROM pg_prepared_xacts")?);
        for (fault, sql) in LOG_FAULTS {
            add(fault, count(sql)?);
        }
        self.streamed += count("SELECT count(*) FROM change_log WHERE operation <> 'Snapshot'")?;
        Ok(())
    }
}

impl Findings for MirrorFindings {
    fn is_exact(&self, _passes: u64) -> bool {
        let Self { reads, streamed, faults } = self;
        *streamed > 0 && !reads.is_empty() && !reads.contains(&false) && faults.values().all(|count| *count == 0)
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, _: &Survived) -> fmt::Result {
        let Self { reads, streamed, faults } = self;
        let unbalanced = reads.iter().filter(|agrees| !**agrees).count() as u64;
        let totals = [
            ("changes streamed", *streamed),
            ("reads of the target", reads.len() as u64),
            ("reads with unequal balances", unbalanced),
        ];
        for (name, count) in totals.into_iter().chain(faults.clone()) {
            writeln!(f, "{name:<44}{count:>14}")?;
        }
        Ok(())
    }
}
