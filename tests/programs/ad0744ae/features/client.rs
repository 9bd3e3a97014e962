//! Tests a program that publishes one batch with `check_client`.

use std::{cell::RefCell, collections::BTreeSet};

use ratified::{BoxError, Client, ClientBuilder, Recovered, TxnId, testkit::check_client};

#[derive(Default)]
struct Batches {
    staged: RefCell<BTreeSet<TxnId>>,
    published: RefCell<Vec<TxnId>>,
}

impl Batches {
    fn publish(&self, id: TxnId) {
        if self.staged.borrow_mut().remove(&id) {
            self.published.borrow_mut().push(id);
        }
    }

    fn discard(&self, id: TxnId) {
        self.staged.borrow_mut().remove(&id);
    }
}

/// With `repeats`, the program ignores its last commit, and the check must fail.
pub async fn check(repeats: bool) {
    check_client(
        async || Ok(Batches::default()),
        async |process, batches| run(process.client("batches"), batches, repeats).await,
        async |batches| {
            let count = batches.published.borrow().len();
            assert_eq!(count, 1, "{count} batches are published");
            assert!(batches.staged.borrow().is_empty());
            Ok(())
        },
    )
    .await;
}

async fn run(options: ClientBuilder, batches: &Batches, repeats: bool) -> Result<(), BoxError> {
    let client = options.open().await?;
    recover(&client, batches).await?;
    if (repeats || client.last_commit().is_none())
        && let Err(error) = write(&client, batches).await
    {
        recover(&client, batches).await?;
        return Err(error);
    }
    Ok(client.close().await?)
}

async fn write(client: &Client, batches: &Batches) -> Result<(), BoxError> {
    let txn = client.begin().await?;
    batches.staged.borrow_mut().insert(txn.id());
    let txn = txn.commit(&1).await?;
    batches.publish(txn.id());
    Ok(txn.finish().await?)
}

async fn recover(client: &Client, batches: &Batches) -> Result<(), BoxError> {
    for txn in client.recover().await? {
        match txn {
            Recovered::Committed(_) => batches.publish(txn.id()),
            Recovered::Aborted(_) => batches.discard(txn.id()),
            Recovered::Prepared(_) => return Err("this program prepares nothing".into()),
        }
        txn.finish().await?;
    }
    let staged = batches.staged.borrow().clone();
    for id in client.discardable(staged).await? {
        batches.discard(id);
    }
    Ok(())
}
