//! Every CI run kills every connector at its main points.
//!
//! One list generates both the tests and an exhaustive match. A new `Connector` variant or staging mode therefore does
//! not compile until it has a test here.

use ratified_crash::job::{Api, Connector, KafkaMode, PostgresMode, SqlDialect};

use crate::case::{Checked, Destination, Harness};

/// Each entry is `test if "feature": pattern => harness`. The modules are named after the servers, which test filters
/// select.
macro_rules! main_points {
    ($($module:ident { $($test:ident $(if $feature:literal)?: $connector:pat => $harness:expr,)* })*) => {
        fn test_of(connector: &Connector) -> &'static str {
            match connector {
                $($($connector => stringify!($module::$test),)*)*
            }
        }

        $(mod $module {
            $(#[test]
            $(#[cfg(feature = $feature)])?
            fn $test() -> super::Checked {
                use super::*;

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
        json_lines: Connector::Files => Harness::new(crate::files::Files),
    }
    objects {
        local if "object-store": Connector::LocalObjects => Harness::new(crate::objects::Directory),
        s3 if "object-store": Connector::S3(_) => crate::objects::s3::Bucket::start(),
        from_bucket if "object-store": Connector::FromBucket(_) => Harness::new(crate::objects::s3::Inbox::start()),
        batches if "parquet": Connector::Batches => Harness::new(crate::columnar::Batches),
    }
    postgres {
        direct if "postgres": Connector::Postgres(_, PostgresMode::Direct) => tables(PostgresMode::Direct),
        direct_keyed if "postgres": Connector::Postgres(_, PostgresMode::DirectKeyed)
            => tables(PostgresMode::DirectKeyed),
        prepared if "postgres": Connector::Postgres(_, PostgresMode::Prepared) => tables(PostgresMode::Prepared),
        prepared_keyed if "postgres": Connector::Postgres(_, PostgresMode::Keyed) => tables(PostgresMode::Keyed),
        ledger if "postgres": Connector::Postgres(_, PostgresMode::Ledger) => tables(PostgresMode::Ledger),
        mirror if "postgres": Connector::Mirror { .. } => Harness::new(crate::postgres::Mirror::start()),
    }
    sqlite {
        direct if "sqlite": Connector::Sqlite => Harness::new(crate::sqlite::Sqlite),
    }
    sqlx {
        postgres if "sqlx": Connector::Sqlx(_, SqlDialect::Postgres, _)
            => crate::sqlx::Bank::start(SqlDialect::Postgres),
        mariadb if "sqlx": Connector::Sqlx(_, SqlDialect::MySql, _) => crate::sqlx::Bank::start(SqlDialect::MySql),
    }
    lake {
        delta if "delta": Connector::Delta => Harness::new(crate::lake::Lake::start(None)),
        iceberg if "iceberg": Connector::Iceberg(_) =>
            Harness::new(crate::lake::Lake::start(Some(ratified_servers::IcebergCatalog::apache()))),
    }
    kafka {
        direct if "kafka": Connector::Kafka { mode: KafkaMode::Direct, .. }
            => crate::kafka::Topics::start(KafkaMode::Direct),
        topic if "kafka": Connector::Kafka { mode: KafkaMode::Topic, .. }
            => crate::kafka::Topics::start(KafkaMode::Topic),
        files if "kafka": Connector::Kafka { mode: KafkaMode::Files, .. }
            => crate::kafka::Topics::start(KafkaMode::Files),
    }
    pulsar {
        direct if "pulsar": Connector::Pulsar { .. }
            => crate::pulsar::Topics::start(ratified_servers::Pulsar::shared(), false),
    }
    topics {
        local if "topics": Connector::LocalTopic => Harness::new(crate::topics::Logs(None)),
        nats if "topics": Connector::Nats(_)
            => Harness::new(crate::topics::Logs(Some(ratified_servers::Nats::start(1)))),
    }
}

#[cfg(feature = "postgres")]
fn tables(mode: PostgresMode) -> Harness<crate::postgres::Tables> {
    Harness::new(crate::postgres::Tables::start(mode))
}
