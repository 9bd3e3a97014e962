//! The commit protocol and Parquet staging shared by the Delta Lake and Iceberg sinks.
