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

/// The cases of `compat-job` that run on a backend.
pub(crate) fn cases(release: Release, backend: Backend) -> Vec<&'static str> {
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
pub(crate) fn steps(release: Release, case: &str) -> Vec<&'static str> {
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
    case.starts_with("named-direct-") || (is_default && release >= Release::Fourth)
}
