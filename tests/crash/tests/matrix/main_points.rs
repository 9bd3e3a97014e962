//! Every CI run kills every connector at its main points.
//!
//! One list generates both the tests and an exhaustive match. A new `Connector` variant or staging mode therefore does not
//! compile until it has a test here.

use ratified_crash::job::{Api, Connector, KafkaMode, PostgresMode};
use ratified_servers::{IcebergCatalog, Nats, Pulsar};

use crate::{
    case::{Checked, Destination, Harness},
    columnar::Batches,
    files::Files,
    lake::Lake,
    objects::{Directory, s3::Bucket},
    postgres::{Mirror, Tables},
    sqlite::Sqlite,
    topics::Logs,
};

/// Each entry is `test: pattern => harness`. The modules are named after the servers, which test filters select.
macro_rules! main_points {
    ($($module:ident { $($test:ident: $connector:pat => $harness:expr,)* })*) => {
        fn test_of(connector: &Connector) -> &'static str {
            match connector {
                $($($connector => stringify!($module::$test),)*)*
            }
        }

        $(mod $module {
            use super::*;

            $(#[test]
            fn $test() -> Checked {
                kill(stringify!($module::$test), $harness)
            })*
        })*
    };
}

/// Each kill is checked against the job's exit status and its trace.
fn kill(test: &str, mut harness: Harness<impl Destination>) -> Checked {
    assert_eq!(test_of(&harness.destination.connector()), test, "the test runs another connector");
    assert!(!test.contains("slow_"), "CI would skip the test");
    harness.kill_each(&[Api::Named])
}

main_points! {
    files {
        json_lines: Connector::Files => Harness::new(Files),
    }
    objects {
        local: Connector::LocalObjects => Harness::new(Directory),
        s3: Connector::S3(_) => Bucket::start(),
        batches: Connector::Batches => Harness::new(Batches),
    }
    postgres {
        direct: Connector::Postgres(_, PostgresMode::Direct) => tables(PostgresMode::Direct),
        direct_keyed: Connector::Postgres(_, PostgresMode::DirectKeyed) => tables(PostgresMode::DirectKeyed),
        prepared: Connector::Postgres(_, PostgresMode::Prepared) => tables(PostgresMode::Prepared),
        prepared_keyed: Connector::Postgres(_, PostgresMode::Keyed) => tables(PostgresMode::Keyed),
        ledger: Connector::Postgres(_, PostgresMode::Ledger) => tables(PostgresMode::Ledger),
        mirror: Connector::Mirror { .. } => Harness::new(Mirror::start()),
    }
    sqlite {
        direct: Connector::Sqlite => Harness::new(Sqlite),
    }
    lake {
        delta: Connector::Delta => Harness::new(Lake::start(None)),
        iceberg: Connector::Iceberg(_) => Harness::new(Lake::start(Some(IcebergCatalog::apache()))),
    }
    kafka {
        direct: Connector::Kafka { mode: KafkaMode::Direct, .. } => crate::kafka::Topics::start(KafkaMode::Direct),
        topic: Connector::Kafka { mode: KafkaMode::Topic, .. } => crate::kafka::Topics::start(KafkaMode::Topic),
        files: Connector::Kafka { mode: KafkaMode::Files, .. } => crate::kafka::Topics::start(KafkaMode::Files),
    }
    pulsar {
        direct: Connector::Pulsar { .. } => crate::pulsar::Topics::start(Pulsar::shared(), false),
    }
    topics {
        local: Connector::LocalTopic => Harness::new(Logs(None)),
        nats: Connector::Nats(_) => Harness::new(Logs(Some(Nats::start(1)))),
    }
}

fn tables(mode: PostgresMode) -> Harness<Tables> {
    Harness::new(Tables::start(mode))
}
