//! Loads a Kafka topic or a CSV file into a Delta Lake or Iceberg table.

fn main() {}
