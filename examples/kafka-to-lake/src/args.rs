//! The command line.

use std::path::PathBuf;

use clap::{ArgGroup, Parser, value_parser};
use ratified::job::JobCommand;

/// Loads grocery purchases from Kafka or a CSV file into a Delta Lake or Iceberg table, exactly once.
///
/// The table is created if it is missing. Run the same command again to resume.
#[derive(Parser)]
#[command(
    version,
    after_help = "Example, with no server:\n  kafka-to-lake --csv examples/data/transactions.csv --delta purchases",
    group(ArgGroup::new("input").required(true)),
    group(ArgGroup::new("output").required(true))
)]
pub(crate) struct Args {
    /// Read a CSV file with the columns of examples/data/transactions.csv
    #[arg(long, value_name = "FILE", group = "input")]
    pub(crate) csv: Option<PathBuf>,
    /// Read JSON objects with those fields from a Kafka topic
    #[arg(long, group = "input", requires = "brokers")]
    pub(crate) topic: Option<String>,
    /// Kafka's bootstrap servers
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "csv")]
    pub(crate) brokers: Option<String>,
    /// Read Avro instead of JSON, with the schemas of this Schema Registry
    #[arg(long, value_name = "URL", conflicts_with = "csv")]
    pub(crate) registry: Option<String>,
    /// The registry's credentials
    #[arg(long, value_name = "USER:PASSWORD", env = "REGISTRY_LOGIN", hide_env_values = true)]
    pub(crate) registry_login: Option<String>,
    /// Stop at the topic's current end
    #[arg(long, conflicts_with = "csv")]
    pub(crate) until_end: bool,

    /// Write a Delta table in a directory, or at s3://bucket/path with the AWS_* variables
    #[arg(long, value_name = "LOCATION", group = "output")]
    pub(crate) delta: Option<String>,
    /// Write an Iceberg table
    #[arg(long, value_name = "NAMESPACE.TABLE", group = "output", requires = "catalog")]
    pub(crate) iceberg: Option<String>,
    /// The Iceberg REST catalog
    #[arg(long, value_name = "URL", conflicts_with = "delta")]
    pub(crate) catalog: Option<String>,
    /// An Iceberg client property, such as warehouse=lake; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = key_value, conflicts_with = "delta")]
    pub(crate) property: Vec<(String, String)>,
    /// The catalog's bearer token
    #[arg(long, env = "ICEBERG_TOKEN", hide_env_values = true)]
    pub(crate) token: Option<String>,
    /// The catalog's OAuth client credentials
    #[arg(long, value_name = "ID:SECRET", env = "ICEBERG_CREDENTIAL", hide_env_values = true)]
    pub(crate) credential: Option<String>,
    /// Partition a new table by a column or, in Iceberg, a transform such as 'day(transaction_timestamp)'; repeatable
    #[arg(long, value_name = "FIELD")]
    pub(crate) partition_by: Vec<String>,

    /// The name of the job and its consumer group; use a new one for another input or table
    #[arg(long, default_value = "purchases")]
    pub(crate) name: String,
    /// The job's state [default: NAME.state]
    #[arg(long, value_name = "DIR")]
    pub(crate) state_dir: Option<PathBuf>,
    /// Keep the job's state beside the table, so that it needs no disk. An existing state directory is imported
    #[arg(long, requires = "dead_letters")]
    pub(crate) state_in_destination: bool,
    /// With --state-in-destination: a directory that every host mounts, for a local table or local dead letters
    #[arg(long, value_name = "DIR", requires = "state_in_destination")]
    pub(crate) durable_dir: Vec<PathBuf>,
    /// Records that do not fit the table, as JSON lines: a directory or s3://BUCKET/PREFIX [default: NAME.rejects]
    #[arg(long, value_name = "LOCATION")]
    pub(crate) dead_letters: Option<PathBuf>,
    /// Memory for rows and open files; less memory produces smaller files
    #[arg(long, value_name = "N", default_value_t = 96, value_parser = value_parser!(u16).range(4..))]
    pub(crate) memory_mib: u16,
    /// Time between commits
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = value_parser!(u64).range(1..=300))]
    pub(crate) commit_seconds: u64,

    #[command(subcommand)]
    pub(crate) command: Option<JobCommand>,
}

fn key_value(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or("use the form KEY=VALUE")
}
