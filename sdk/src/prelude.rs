//! The names that most jobs need, for the enabled features: `use ratified::prelude::*;`.

/// **Feature `delta`.**
#[cfg(feature = "delta")]
pub use crate::delta::{DeltaSink, DeltaTable};
/// **Feature `iceberg`.**
#[cfg(feature = "iceberg")]
pub use crate::iceberg::{IcebergSink, IcebergTable};
#[cfg(feature = "csv")]
pub use crate::job::CsvSource;
/// **Feature `kafka`.**
#[cfg(feature = "kafka")]
pub use crate::kafka::{Brokers, KafkaEvent, KafkaGroup, KafkaMessage, KafkaRecord, KafkaSink, KafkaSource, StartAt};
/// **Feature `avro`.**
#[cfg(feature = "avro")]
pub use crate::kafka::{RegistrySchema, SchemaRegistry};
/// **Feature `object_store`.**
#[cfg(feature = "object_store")]
pub use crate::object_store::{InBucket, JsonLines, ObjectStoreSink};
/// **Feature `parquet`.**
#[cfg(feature = "parquet")]
pub use crate::object_store::{IntoBatches, Parquet, ParquetSource};
/// **Feature `postgres`.**
#[cfg(feature = "postgres")]
pub use crate::postgres::{Database, PostgresSink, PostgresSource};
/// **Feature `cdc`.**
#[cfg(feature = "cdc")]
pub use crate::postgres::{MirrorSink, cdc::CdcSource};
/// **Feature `pulsar`.**
#[cfg(feature = "pulsar")]
pub use crate::pulsar::{Pulsar, PulsarEvent, PulsarMessage, PulsarSchema, PulsarSink, PulsarSource, PulsarStart};
/// **Feature of your driver, such as `sqlx08-postgres`.**
#[cfg(feature = "sql")]
pub use crate::sinks::sql::SqlSink;
pub use crate::{
    BoxError, Cause, JobSink,
    author::{Partition, UnknownFields},
    direct::{Direct, Spool},
    job::{
        CustomSource, DeadLetter, DeadLetterBudget, DirectorySource, Job, JsonLinesSource, LineSource, MemorySource,
        PagedSource, RetryPolicy, RunError, State, StreamSource,
    },
    job_ext::{JobExt, JobSinkExt},
    sinks::file::FileSink,
    value::SharedText,
};
