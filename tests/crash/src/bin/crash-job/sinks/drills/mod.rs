//! The jobs of the scenarios in `tests/matrix/drills`.
#![cfg_attr(not(feature = "connectors"), allow(unused, reason = "the other connectors use the rest"))]

#[cfg(feature = "postgres")]
mod capture;
#[cfg(any(feature = "delta", feature = "iceberg"))]
mod lake;
#[cfg(feature = "kafka")]
mod live;
#[cfg(feature = "postgres")]
mod relay;

use ratified::BoxError;
use ratified_crash::job::{Connector, Variant, Workload};

pub(super) async fn run(job: &Workload, variant: &Variant) -> Result<(), BoxError> {
    match (variant, &job.spec.connector) {
        #[cfg(feature = "postgres")]
        (Variant::Relay { database }, _) => relay::run(job, database).await,
        #[cfg(feature = "postgres")]
        (Variant::Capture { follows }, Connector::Mirror { source, target }) => {
            capture::run(job, source, target, *follows).await
        }
        #[cfg(feature = "kafka")]
        (Variant::Live { is_group, rack }, Connector::Kafka { brokers, mode }) => {
            live::run(&job.spec, brokers, *mode, *is_group, rack.as_deref()).await
        }
        #[cfg(feature = "delta")]
        (Variant::Lake { table, properties, seed }, Connector::Delta) => {
            use ratified_delta::DeltaTable;
            let open =
                || properties.iter().fold(DeltaTable::at(table), |at, (key, value)| at.storage_option(key, value));
            lake::run(job, open, *seed).await
        }
        #[cfg(feature = "iceberg")]
        (Variant::Lake { table, properties, seed }, Connector::Iceberg(url)) => {
            lake::run(job, || ratified_iceberg::IcebergTable::rest(url, table).properties(properties.clone()), *seed)
                .await
        }
        other => Err(format!("crash-job has no job for {other:?}; check the features of ratified-crash").into()),
    }
}
