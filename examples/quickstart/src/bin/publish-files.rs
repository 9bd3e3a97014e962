//! Publishes three files in the working directory, each exactly once.
use ratified::{
    BoxError, Client,
    client::{ClientBuilder, Recovered},
    protocol::TxnId,
};
use std::{env, fs, io, io::Write, path::Path};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    run(Client::named("batches").coordinator(env::var("RATIFY_URL")?).pending_dir("pending"), Path::new(".")).await
}

async fn run(options: ClientBuilder, dir: &Path) -> Result<(), BoxError> {
    let client = options.open().await?;
    recover(&client, dir).await?;
    if let Err(error) = write_batches(&client, dir).await {
        recover(&client, dir).await?; // a fenced copy discards its last batch here
        return Err(error);
    }
    Ok(client.close().await?)
}

async fn write_batches(client: &Client, dir: &Path) -> Result<(), BoxError> {
    for batch in client.last_commit().map_or(Ok(0), |last| last.payload())?..3 {
        let txn = client.begin().await?;
        let mut staged = fs::File::create(dir.join(format!("{}.staged", txn.id())))?;
        writeln!(staged, "batch {batch}")?;
        staged.sync_all().and(fs::File::open(dir)?.sync_all())?;
        let txn = txn.commit(&(batch + 1)).await?;
        publish(dir, txn.id())?;
        txn.finish().await?;
    }
    Ok(())
}

async fn recover(client: &Client, dir: &Path) -> Result<(), BoxError> {
    for txn in client.recover().await? {
        match txn {
            Recovered::Committed(_) => publish(dir, txn.id())?,
            Recovered::Aborted(_) => discard(dir, txn.id())?,
            Recovered::Prepared(_) => return Err(format!("{} is prepared; commit or abort it", txn.id()).into()),
        }
        txn.finish().await?;
    }
    let files = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    let staged = files.iter().filter_map(|file| file.file_name().to_str()?.strip_suffix(".staged")?.parse().ok());
    for id in client.discardable(staged).await? {
        discard(dir, id)?;
    }
    Ok(())
}

fn publish(dir: &Path, id: TxnId) -> io::Result<()> {
    synced(dir, fs::rename(dir.join(format!("{id}.staged")), dir.join(format!("{id}.txt"))))
}

fn discard(dir: &Path, id: TxnId) -> io::Result<()> {
    synced(dir, fs::remove_file(dir.join(format!("{id}.staged"))))
}

/// A missing file was never staged, or an earlier attempt has handled it.
fn synced(dir: &Path, change: io::Result<()>) -> io::Result<()> {
    change.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    fs::File::open(dir)?.sync_all()
}

#[tokio::test]
async fn each_batch_is_published_once() {
    ratified::testkit::check_client(
        async || Ok(tempfile::tempdir()?),
        async |process, dir| run(process.client("batches"), dir.path()).await,
        async |dir| {
            let read = |path: &Path| Ok((fs::read_to_string(path)?, path.extension() == Some("txt".as_ref())));
            let mut files = fs::read_dir(dir)?.map(|file| read(&file?.path())).collect::<io::Result<Vec<_>>>()?;
            files.sort();
            assert_eq!(files, [0, 1, 2].map(|batch| (format!("batch {batch}\n"), true)));
            Ok(())
        },
    )
    .await;
}
