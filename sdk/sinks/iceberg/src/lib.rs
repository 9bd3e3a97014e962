//! An exactly-once append sink for Apache Iceberg tables.
