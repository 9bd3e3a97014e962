//! Publishes three files in the working directory, each exactly once.
use ratified::{BoxError, Client, Recovered};
use std::{env, fs, io::Write, path::PathBuf};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let client = Client::named("batches").coordinator(env::var("RATIFY_URL")?).pending_dir("pending").open().await?;
    for txn in client.recover().await? {
        apply(txn).await?;
    }
    for batch in client.last_commit().map_or(Ok(0), |last| last.payload())?..3 {
        let txn = client.begin().await?;
        let mut staged = fs::File::create(format!("{}.staged", txn.id()))?;
        writeln!(staged, "batch {batch}")?;
        staged.sync_all().and(fs::File::open(".")?.sync_all())?;
        apply(Recovered::Committed(txn.commit(&(batch + 1)).await?)).await?;
    }
    Ok(())
}

async fn apply(txn: Recovered) -> Result<(), BoxError> {
    let staged = PathBuf::from(format!("{}.staged", txn.id()));
    match txn {
        _ if !staged.try_exists()? => {} // applied before a crash, or never staged
        Recovered::Committed(_) => fs::rename(&staged, staged.with_extension("txt"))?,
        _ => fs::remove_file(&staged)?,
    }
    fs::File::open(".")?.sync_all()?;
    Ok(txn.finish().await?)
}
