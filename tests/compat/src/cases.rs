//! The jobs of each scenario, and the steps at which they are killed.

use crate::{Backend, Release};

/// Before the decision, after it, and between publishing and acknowledging.
const STAGED_STEPS: [&str; 3] = ["staged", "decided", "applied"];
/// Every step of a direct commit. The README describes them.
const DIRECT_STEPS: [&str; 8] =
    ["begun", "staged", "announced", "prepared", "committed", "decided", "applied", "acked"];
/// These cases exist for one stored record, which does not depend on the step.
const KILLED_ONCE: [&str; 5] = ["named-budget", "named-external-iceberg", "named-hold", "named-pruned", "named-reset"];
/// One case for each store of claim and commit records.
const RECOVERED: [&str; 11] = [
    "named-delta",
    "named-direct-kafka",
    "named-direct-postgres",
    "named-direct-pulsar",
    "named-direct-sqlite",
    "named-files",
    "named-iceberg",
    "named-kafka",
    "named-ledger",
    "named-nats",
    "named-s3",
];

/// Every step of a job without a disk. It prepares nothing at a coordinator, so it has no step `announced`.
const DISKLESS_STEPS: &[&str] = &["first", "begun", "staged", "decided", "applied", "acked"];
const DISKLESS_DIRECT_STEPS: &[&str] =
    &["first", "begun", "staged", "prepared", "committed", "decided", "applied", "acked"];
/// The step `announced` needs a hook in the requests to the coordinator, which an embedded one does not offer.
const STATEDIR_DIRECT_STEPS: &[&str] = &["begun", "staged", "prepared", "committed", "decided", "applied", "acked"];
/// Just before and after the decision of a direct commit.
const AROUND_COMMIT: &[&str] = &["prepared", "committed"];
/// The jobs of f88eb99. They cover the formats that it added or changed, and do not repeat every earlier case.
const F88EB99: &[(Backend, &str, &[&str])] = &[
    (Backend::Local, "engine", &STAGED_STEPS),
    (Backend::Local, "named-files", &["decided", "lost"]),
    (Backend::Local, "named-composite", &["rejected"]),
    (Backend::Local, "named-embedded", &["decided"]),
    (Backend::Local, "named-timer", &["staged", "decided", "finished"]),
    (Backend::Local, "named-diskless-files", DISKLESS_STEPS),
    (Backend::Local, "named-diskless-large-state", &["staged", "decided"]),
    (Backend::Local, "named-diskless-directory", &["decided"]),
    (Backend::Local, "named-diskless-restored", &["finished"]),
    (Backend::Postgres, "named-prepared", &["decided"]),
    (Backend::Postgres, "named-diskless-ledger", DISKLESS_STEPS),
    (Backend::Postgres, "named-diskless-table-state", &["staged", "decided"]),
    (Backend::PostgresStore, "engine", &["decided"]),
    (Backend::PostgresStore, "named-files", &STAGED_STEPS),
    (Backend::S3, "named-diskless-s3", DISKLESS_STEPS),
    (Backend::Kafka, "named-group", &["decided"]),
    (Backend::Kafka, "named-avro", &["rejected"]),
    (Backend::Kafka, "named-avro-state", &["decided"]),
    (Backend::Kafka, "named-direct-kafka", AROUND_COMMIT),
    (Backend::Kafka, "named-diskless-direct-kafka", DISKLESS_DIRECT_STEPS),
    (Backend::Cdc, "named-migration", AROUND_COMMIT),
    (Backend::Cdc, "named-documents-state", &["decided"]),
    (Backend::Cdc, "named-gap", &["finished"]),
    (Backend::Cdc, "named-direct-deletes", &["committed"]),
    (Backend::Cdc, "named-direct-postgres", AROUND_COMMIT),
    (Backend::Cdc, "named-diskless-direct-postgres", DISKLESS_DIRECT_STEPS),
    (Backend::Delta, "named-diskless-delta", DISKLESS_STEPS),
    (Backend::Pulsar, "named-pulsar-avro-state", &["decided"]),
    (Backend::Pulsar, "named-direct-pulsar", AROUND_COMMIT),
    (Backend::Pulsar, "named-diskless-direct-pulsar", DISKLESS_DIRECT_STEPS),
    (Backend::Sqlite, "named-direct-target", &["acked"]),
    (Backend::Parquet, "named-parquet", &["staged", "decided", "applied", "rejected"]),
    (Backend::Commands, "named-redrive", &["decided"]),
    (Backend::Commands, "named-budget", &["decided"]),
    (Backend::Commands, "named-replayed", &["decided"]),
];
/// The jobs of fc7afd28, chosen in the same way.
const FC7AFD28: &[(Backend, &str, &[&str])] = &[
    (Backend::Local, "named-array", &["staged", "decided"]),
    (Backend::Local, "named-arrays", &["decided"]),
    (Backend::Local, "named-diskless-earlier-state", &["finished"]),
    (Backend::Postgres, "named-remembered-deletes", &["applied"]),
    (Backend::Postgres, "named-forgotten-deletes", &["applied"]),
    (Backend::S3, "named-bucket", &["decided"]),
    (Backend::Kafka, "named-as-written", &["decided"]),
    (Backend::Kafka, "named-direct-kafka", &["prepared", "committed", "lost"]),
    (Backend::Kafka, "named-diskless-direct-kafka", AROUND_COMMIT),
    (Backend::Iceberg, "named-diskless-iceberg", &["decided"]),
    (Backend::Iceberg, "named-diskless-iceberg-state", &["acked"]),
    (Backend::Parquet, "named-parquet", &["decided"]),
];
/// The jobs of 38e495b8. Only `ingest` uses its S3 server.
const OF_38E495B8: &[(Backend, &str, &[&str])] = &[
    (Backend::Local, "named-joined", &["decided"]),
    (Backend::Local, "named-paged", &["decided"]),
    (Backend::Local, "named-diskless-standby", &["decided"]),
    (Backend::Postgres, "named-direct-sqlx", AROUND_COMMIT),
    (Backend::Postgres, "named-direct-sqlx-escaped", &["finished"]),
    (Backend::Postgres, "named-diskless-direct-sqlx-state", &["committed"]),
    (Backend::Pulsar, "named-direct-pulsar", &["committed"]),
];
/// The jobs of ad0744ae.
const AD0744AE: &[(Backend, &str, &[&str])] = &[
    (Backend::Local, "named-seen", &["decided"]),
    (Backend::Local, "named-stream", &["decided"]),
    (Backend::Local, "named-paused", &["finished"]),
    (Backend::Local, "named-diskless-resumed", &["finished"]),
    (Backend::Postgres, "named-direct-sqlx", AROUND_COMMIT),
    (Backend::Postgres, "named-diskless-direct-sqlx-clean", &["committed"]),
    (Backend::Postgres, "named-diskless-direct-sqlx-state", &["committed"]),
    (Backend::Postgres, "named-diskless-direct-sqlx-tenant", &["committed"]),
    (Backend::Postgres, "named-diskless-direct-sqlx-moved", &["acked"]),
    (Backend::Kafka, "named-direct-kafka", &["prepared"]),
    (Backend::Kafka, "named-diskless-direct-kafka", &["committed"]),
];
/// The jobs of 97c6e4c1. Both SQL sinks are killed at every step, with each place for the job's state. Those on
/// PostgreSQL are in the data directory, because a dump changes the ids that their records hold.
const OF_97C6E4C1: &[(Backend, &str, &[&str])] = &[
    (Backend::Local, "named-increasing", &["decided"]),
    (Backend::Local, "named-repeated", &["finished"]),
    (Backend::Local, "named-diskless-resumed", &["finished"]),
    (Backend::Postgres, "named-prepared", &["decided"]),
    (Backend::Postgres, "named-ledger", &["decided"]),
    (Backend::Postgres, "named-diskless-ledger", &["decided"]),
    (Backend::Postgres, "named-direct-sqlx", &["committed"]),
    (Backend::Postgres, "named-diskless-direct-sqlx-cached", &["committed"]),
    (Backend::Cdc, "named-mirror", AROUND_COMMIT),
    (Backend::Cdc, "named-direct-tables", &DIRECT_STEPS),
    (Backend::Cdc, "named-direct-tables", &["lost"]),
    (Backend::Cdc, "named-statedir-direct-tables", STATEDIR_DIRECT_STEPS),
    (Backend::Cdc, "named-diskless-direct-tables", DISKLESS_DIRECT_STEPS),
    (Backend::Cdc, "named-diskless-direct-tables-state", AROUND_COMMIT),
    (Backend::Cdc, "named-direct-sqlx", &DIRECT_STEPS),
    (Backend::Cdc, "named-direct-sqlx", &["lost"]),
    (Backend::Cdc, "named-statedir-direct-sqlx", STATEDIR_DIRECT_STEPS),
    (Backend::Cdc, "named-diskless-direct-sqlx", DISKLESS_DIRECT_STEPS),
    (Backend::Cdc, "named-diskless-direct-sqlx-clean", AROUND_COMMIT),
    (Backend::Cdc, "named-diskless-direct-sqlx-state", AROUND_COMMIT),
    (Backend::MariaDb, "named-direct-sqlx-mysql", &DIRECT_STEPS),
    (Backend::MariaDb, "named-statedir-direct-sqlx-mysql", AROUND_COMMIT),
    (Backend::MariaDb, "named-diskless-direct-sqlx-mysql", DISKLESS_DIRECT_STEPS),
    (Backend::MariaDb, "named-diskless-direct-sqlx-mysql-state", &["committed"]),
    (Backend::Sqlite, "named-direct-sqlite", &["prepared", "committed", "applied"]),
    (Backend::Commands, "named-diskless-standby", &["finished"]),
];
/// The jobs with a `SqlSink` that are replaced while they run. A `clean` one has no rejected rows.
const SQL_TAKEOVERS: [(&str, &[&str]); 4] = [
    ("named-direct-sqlx", &DIRECT_STEPS),
    ("named-direct-sqlx-clean", &DIRECT_STEPS),
    ("named-diskless-direct-sqlx-clean", DISKLESS_DIRECT_STEPS),
    ("named-diskless-direct-sqlx-state", DISKLESS_DIRECT_STEPS),
];

/// Those that 97c6e4c1 adds on PostgreSQL.
const TABLE_TAKEOVERS: [(&str, &[&str]); 2] =
    [("named-direct-tables", &DIRECT_STEPS), ("named-diskless-direct-tables", DISKLESS_DIRECT_STEPS)];
const MYSQL_TAKEOVERS: [(&str, &[&str]); 2] =
    [("named-direct-sqlx-mysql", &DIRECT_STEPS), ("named-diskless-direct-sqlx-mysql", DISKLESS_DIRECT_STEPS)];

/// The case and step of each job that is replaced while it runs, and has a table of dead letters.
pub(crate) fn sql_takeovers(release: Release, backend: Backend) -> Vec<(&'static str, &'static str)> {
    let cases = match backend {
        Backend::MariaDb => MYSQL_TAKEOVERS.to_vec(),
        _ if release >= Release::Ninth => [&SQL_TAKEOVERS[..], &TABLE_TAKEOVERS].concat(),
        _ => SQL_TAKEOVERS.to_vec(),
    };
    cases.into_iter().flat_map(|(case, steps)| steps.iter().map(move |step| (case, *step))).collect()
}

/// The case and step of each job that runs on a backend.
pub(crate) fn jobs(release: Release, backend: Backend) -> Vec<(&'static str, &'static str)> {
    let cases: Vec<_> = if release >= Release::Fifth {
        let listed = match release {
            Release::Fifth => F88EB99,
            Release::Sixth => FC7AFD28,
            Release::Seventh => OF_38E495B8,
            Release::Eighth => AD0744AE,
            _ => OF_97C6E4C1,
        };
        listed.iter().filter(|(own, ..)| *own == backend).map(|(_, case, steps)| (*case, steps.to_vec())).collect()
    } else {
        cases(release, backend).into_iter().map(|case| (case, steps(release, case))).collect()
    };
    cases.into_iter().flat_map(|(case, steps)| steps.into_iter().map(move |step| (case, step))).collect()
}

/// The cases of `compat-job` that a release up to e223ad2 runs on a backend.
fn cases(release: Release, backend: Backend) -> Vec<&'static str> {
    let since: [&[&str]; 4] = match backend {
        Backend::Local => [
            &["files", "objects", "composite", "engine", "participant"],
            &["topic"],
            &[
                "named-files",
                "named-composite",
                "named-embedded",
                "named-partitioned-files",
                "named-partitioned-objects",
                "named-small-state",
                "named-large-state",
                "named-directory",
                "named-topic",
            ],
            &[],
        ],
        Backend::Postgres => [&["prepared", "ledger"], &["half"], &["named-prepared", "named-ledger"], &[]],
        Backend::PostgresStore | Backend::MariaDb => [&[]; 4],
        Backend::S3 => [&["s3"], &[], &["named-s3"], &[]],
        Backend::Kafka => {
            [&[], &["kafka", "spool"], &["named-kafka", "named-group"], &["named-shared", "named-direct-kafka"]]
        }
        Backend::Nats => [&[], &["nats"], &["named-nats"], &[]],
        Backend::Etcd => [&[], &["files", "engine"], &["named-files"], &[]],
        Backend::Cdc => [
            &[],
            &[],
            &["named-changes", "named-mirror"],
            &["named-migration", "named-direct-postgres", "named-pruned"],
        ],
        Backend::Delta => [&[], &[], &["named-delta"], &[]],
        Backend::Iceberg => [&[], &[], &["named-iceberg"], &["named-external-iceberg"]],
        Backend::Pulsar => [&[], &[], &[], &["named-direct-pulsar"]],
        Backend::Sqlite => [&[], &[], &[], &["named-direct-sqlite"]],
        Backend::Parquet => [&[], &[], &[], &["named-parquet"]],
        Backend::Commands => [&[], &[], &[], &["named-redrive", "named-budget", "named-hold", "named-reset"]],
    };
    since[..=release as usize].concat()
}

/// The steps at which a case is killed, with one job for each.
fn steps(release: Release, case: &str) -> Vec<&'static str> {
    let mut steps = match case {
        _ if KILLED_ONCE.contains(&case) => vec!["decided"],
        _ if case.starts_with("named-direct-") || case == "named-migration" => DIRECT_STEPS.to_vec(),
        _ => STAGED_STEPS.to_vec(),
    };
    if release >= Release::Fourth && RECOVERED.contains(&case) {
        steps.push("lost");
    }
    steps
}

/// Whether the destination's own commit is the decision.
pub(crate) fn is_direct(release: Release, case: &str) -> bool {
    let is_default = ["named-migration", "named-mirror", "named-pruned"].contains(&case);
    case.contains("-direct-") || (is_default && release >= Release::Fourth)
}
