//! Loads a Kafka topic or a CSV file into a Delta Lake or Iceberg table, exactly once.

mod args;
mod purchase;

use std::{
    process::ExitCode,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::{Result, bail};
use clap::Parser;
use indicatif::{HumanCount, ProgressBar, ProgressFinish};
use ratified::{
    delta::{LakeSink, TableFormat},
    job::{DeadLetter, JobBuilder, JobSource},
    object_store::{
        JsonLines, ObjectStoreSink,
        store::aws::{AmazonS3Builder, AmazonS3ConfigKey},
    },
    prelude::*,
};
use tracing_subscriber::filter::LevelFilter;

use self::{args::Args, purchase::Purchase};

static HAS_REJECTED: AtomicBool = AtomicBool::new(false);

#[tokio::main]
async fn main() -> Result<ExitCode> {
    let args = Args::parse();
    tracing_subscriber::fmt().with_ansi(false).with_max_level(LevelFilter::WARN).with_writer(std::io::stderr).init();
    match &args {
        Args { csv: Some(path), .. } => choose_table(CsvSource::<Purchase>::new(path), &args).await,
        #[cfg(feature = "kafka")]
        Args { topic: Some(topic), brokers: Some(brokers), .. } => {
            let source = KafkaSource::new(Brokers::new(brokers)?, topic, &args.name)?;
            let source = if args.until_end { source.until_end() } else { source };
            let Some(url) = &args.registry else { return choose_table(source.json::<Purchase>(), &args).await };
            let mut registry = SchemaRegistry::new(url)?;
            if let Some(login) = &args.registry_login {
                let Some((user, password)) = login.split_once(':') else {
                    bail!("--registry-login needs USER:PASSWORD")
                };
                registry = registry.basic_auth(user, password);
            }
            choose_table(source.avro::<Purchase>(&registry), &args).await
        }
        _ => bail!("--topic needs a build with the feature `kafka`"),
    }
}

async fn choose_table(source: impl JobSource<Value = Purchase>, args: &Args) -> Result<ExitCode> {
    match args {
        Args { delta: Some(location), .. } => run(source, DeltaTable::at(location), args).await,
        #[cfg(feature = "iceberg")]
        Args { iceberg: Some(name), catalog: Some(url), .. } => {
            let table = IcebergTable::rest(url, name)
                .properties(args.token.iter().map(|token| ("token", token)))
                .properties(args.credential.iter().map(|credential| ("credential", credential)))
                .properties(args.property.clone());
            run(source, table, args).await
        }
        _ => bail!("--iceberg needs a build with the feature `iceberg`"),
    }
}

async fn run<F: TableFormat>(source: impl JobSource<Value = Purchase>, table: F, args: &Args) -> Result<ExitCode> {
    let sink = LakeSink::<F, Purchase>::records(table)
        .create_table_with(purchase::schema())
        .partition_by(&args.partition_by)
        .memory_bytes(usize::from(args.memory_mib) << 20)
        .commit_interval(Duration::from_secs(args.commit_seconds));
    let rejects = args.dead_letters.clone().unwrap_or_else(|| format!("{}.rejects", args.name).into());
    let spinner = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
    let job = Job::named(&args.name).source(source).sink(sink);
    let job = match rejects.to_str().and_then(|location| location.split_once("://")) {
        Some(("s3", location)) => job.dead_letters(letters_in_bucket(location)?),
        Some((scheme, _)) => {
            bail!("--dead-letters does not support {scheme}://; use a directory or s3://BUCKET/PREFIX")
        }
        None => job.dead_letters(FileSink::json(&rejects)),
    };
    let job = if args.state_in_destination { job.state_in_destination() } else { job };
    let code = args
        .durable_dir
        .iter()
        .fold(job, JobBuilder::durable_dir)
        .state_dir(args.state_dir.clone().unwrap_or_else(|| format!("{}.state", args.name).into()))
        .on_progress(move |progress| {
            spinner.set_message(format!("{} rows read, {} commits", HumanCount(progress.rows_in), progress.commits));
            spinner.tick();
            HAS_REJECTED.fetch_or(progress.dead_letters > 0, Ordering::Relaxed);
        })
        .run_command(args.command.clone())
        .await;
    if HAS_REJECTED.load(Ordering::Relaxed) {
        eprintln!("the rejected records are in {}", rejects.display());
    }
    Ok(code)
}

/// Uses the `AWS_*` variables, as the table does.
fn letters_in_bucket(location: &str) -> Result<ObjectStoreSink<DeadLetter>> {
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    let store = AmazonS3Builder::from_env().with_bucket_name(bucket);
    let endpoint = store.get_config_value(&AmazonS3ConfigKey::Endpoint);
    let is_http = endpoint.is_some_and(|url| url.starts_with("http://"));
    let store = store.with_allow_http(is_http).build()?;
    let sink = ObjectStoreSink::multipart(store, "rejects".parse()?, JsonLines::new());
    Ok(sink.prefix(prefix.trim_end_matches('/')).build()?)
}
