//! Each connector's sink, set up to report its steps and to reject a row whose value is NaN. Every connector but the
//! file sink has a feature, so that its tests build no other.

#[cfg(feature = "parquet")]
mod columnar;
#[cfg(feature = "drills")]
mod drills;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(any(feature = "delta", feature = "iceberg"))]
mod lake;
#[cfg(feature = "object-store")]
mod objects;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "pulsar")]
mod pulsar;
#[cfg(feature = "sqlite")]
mod sqlite;
#[cfg(feature = "sqlx")]
mod sqlx;
#[cfg(feature = "topics")]
mod topics;

use ratified::BoxError;
use ratified_crash::job::{Connector, Workload};

pub(crate) async fn run(job: Workload) -> Result<(), BoxError> {
    #[cfg(feature = "drills")]
    if let Some(variant) = &job.spec.variant {
        return drills::run(&job, variant).await;
    }
    match &job.spec.connector {
        Connector::Files => job.run(async |job, part| job.files(part)).await,
        #[cfg(feature = "object-store")]
        Connector::LocalObjects => job.run(async |job, part| objects::sink(job, part, None)).await,
        #[cfg(feature = "object-store")]
        Connector::S3(endpoint) => job.run(async |job, part| objects::sink(job, part, Some(endpoint))).await,
        #[cfg(feature = "object-store")]
        Connector::FromBucket(endpoint) => objects::from_bucket(&job, endpoint).await,
        #[cfg(feature = "parquet")]
        Connector::Batches => columnar::run(&job).await,
        #[cfg(feature = "postgres")]
        Connector::Postgres(url, mode) => postgres::run(&job, url, *mode).await,
        #[cfg(feature = "postgres")]
        Connector::Mirror { source, target } => postgres::mirror(&job, source, target).await,
        #[cfg(feature = "sqlite")]
        Connector::Sqlite => job.run(async |job, part| sqlite::sink(job, part)).await,
        #[cfg(feature = "sqlx")]
        Connector::Sqlx(url, dialect, driver) => sqlx::run(&job, url, *dialect, driver).await,
        #[cfg(feature = "delta")]
        Connector::Delta => job.run(async |job, part| Ok(lake::delta(job, part))).await,
        #[cfg(feature = "iceberg")]
        Connector::Iceberg(url) => job.run(async |job, part| Ok(lake::iceberg(job, part, url))).await,
        #[cfg(feature = "kafka")]
        Connector::Kafka { brokers, mode } => job.run(async |job, part| kafka::sink(job, part, brokers, *mode)).await,
        #[cfg(feature = "pulsar")]
        Connector::Pulsar { url, admin_url, namespace } => {
            job.run(async |job, part| pulsar::sink(job, part, url, admin_url, namespace)).await
        }
        #[cfg(feature = "topics")]
        Connector::LocalTopic => job.run(async |job, part| topics::sink(job, part, None).await).await,
        #[cfg(feature = "topics")]
        Connector::Nats(url) => job.run(async |job, part| topics::sink(job, part, Some(url)).await).await,
        #[cfg(not(feature = "connectors"))]
        other => Err(format!("crash-job was built without {other:?}; enable its feature of ratified-crash").into()),
    }
}
