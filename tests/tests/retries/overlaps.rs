//! Tests that `check_client` detects a fenced copy of a program that removes its successor's staged work. A program
//! that prevents this with a lock must pass.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    env,
    panic::AssertUnwindSafe,
    process::Command,
};

use futures_util::FutureExt as _;
use ratified::{
    TxnError, TxnId,
    client::TxnOutcome,
    testkit::{TestProcess, check_client},
};
use tokio::sync::Mutex;

use super::*;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Variant {
    /// Correct. It holds a lock from staging until publishing, as a database's row locks do.
    Locks,
    OneStagingName,
    /// It never overwrites that name, but removes it after a fenced commit.
    OneExclusiveName,
    SweepsEverything,
    SweepsDecided,
    DiscardsPreparedWhenFenced,
}

struct Shop {
    variant: Variant,
    staged: RefCell<BTreeMap<String, TxnId>>,
    published: Cell<usize>,
    lock: Mutex<()>,
}

impl Shop {
    fn staging_name(&self, id: TxnId) -> String {
        match self.variant {
            Variant::OneStagingName | Variant::OneExclusiveName => "current".to_owned(),
            _ => id.to_string(),
        }
    }

    fn remove(&self, id: TxnId) -> Option<TxnId> {
        self.staged.borrow_mut().remove(&self.staging_name(id))
    }

    fn publish(&self, id: TxnId) {
        if self.remove(id).is_some() {
            self.published.set(self.published.get() + 1);
        }
    }

    async fn run(&self, process: &TestProcess) -> Test {
        let client = process.client("orders").open().await?;
        self.recover(&client).await?;
        if client.last_commit().is_some() {
            return Ok(());
        }
        let result = self.write(&client).await;
        if result.is_err() && self.variant != Variant::OneExclusiveName {
            self.recover(&client).await?;
        }
        result
    }

    async fn write(&self, client: &Client) -> Test {
        let txn = client.begin().await?;
        let id = txn.id();
        let _lock = if self.variant == Variant::Locks { Some(self.lock.lock().await) } else { None };
        if self.variant == Variant::OneExclusiveName && !self.staged.borrow().is_empty() {
            return Err("the staging name is taken".into());
        }
        self.staged.borrow_mut().insert(self.staging_name(id), id);
        let committed = match self.variant {
            Variant::DiscardsPreparedWhenFenced => txn.prepare(&1).await?.commit().await,
            _ => txn.commit(&1).await,
        };
        if matches!(committed, Err(TxnError::Fenced { .. }))
            && matches!(self.variant, Variant::OneExclusiveName | Variant::DiscardsPreparedWhenFenced)
        {
            self.remove(id);
        }
        let txn = committed?;
        self.publish(id);
        Ok(txn.finish().await?)
    }

    async fn recover(&self, client: &Client) -> Test {
        for txn in client.recover().await? {
            let txn = match txn {
                Recovered::Aborted(txn) => {
                    self.remove(txn.id());
                    txn.finish().await?;
                    continue;
                }
                Recovered::Prepared(txn) => txn.commit().await?,
                Recovered::Committed(txn) => txn,
            };
            self.publish(txn.id());
            txn.finish().await?;
        }
        let staged = Vec::from_iter(self.staged.borrow().values().copied());
        for id in staged {
            let is_orphan = match self.variant {
                Variant::SweepsEverything => true,
                Variant::SweepsDecided => client.outcome(id).await? != TxnOutcome::Undecided,
                _ => !client.discardable([id]).await?.is_empty(),
            };
            if is_orphan {
                self.remove(id);
            }
        }
        Ok(())
    }
}

/// Runs `check_client` on a variant. Returns the number of runs, or the failure message.
async fn explore(variant: Variant) -> Result<usize, String> {
    let runs = Cell::new(0);
    let test = check_client(
        async || {
            runs.set(runs.get() + 1);
            Ok(Shop { variant, staged: RefCell::default(), published: Cell::new(0), lock: Mutex::new(()) })
        },
        async |process, shop| shop.run(process).await,
        async |shop| match (shop.published.get(), shop.staged.borrow().len()) {
            (1, 0) => Ok(()),
            (published, staged) => Err(format!("{published} published, {staged} staged").into()),
        },
    );
    AssertUnwindSafe(test).catch_unwind().await.map(|()| runs.get()).map_err(|panic| *panic.downcast().unwrap())
}

async fn assert_fails_at(variant: Variant, schedule: &str) {
    let message = explore(variant).await.unwrap_err();
    for part in [
        "Then the check failed: 0 published, 0 staged\n",
        "removed or overwritten its successor's staged work",
        "Stage each transaction under its own id",
        "Client::discardable",
        &format!("RATIFIED_SCHEDULE={schedule}"),
    ] {
        assert!(message.contains(part), "{part}: {message}");
    }
}

#[tokio::test]
async fn a_program_whose_copies_wait_for_each_others_lock_passes() {
    let overlaps = explore(Variant::Locks).await.unwrap() - (1 + 4 * 12);
    // The program sends four requests. A second copy that starts at Commit waits for the lock, and a later one has no
    // work left. Only the overlaps at Open and Begin therefore run.
    assert!((1..=2 * 4).contains(&overlaps), "{overlaps}");
}

#[tokio::test]
async fn a_sweep_without_discardable_fails_only_when_the_copies_overlap() {
    assert_fails_at(Variant::SweepsEverything, "overlap-").await;
}

/// To be quick, this test runs itself once for each mistake, with only that schedule selected.
#[tokio::test]
async fn each_mistake_fails_at_its_overlap() {
    let selected = env::var("RATIFIED_SCHEDULE").ok();
    for (variant, schedule) in [
        (Variant::SweepsEverything, "overlap-after:1"),
        (Variant::OneStagingName, "overlap-after:2"),
        (Variant::OneExclusiveName, "overlap-before:3"),
        (Variant::DiscardsPreparedWhenFenced, "overlap-after:3"),
        (Variant::SweepsDecided, "overlap-commit-after:1"),
        (Variant::OneExclusiveName, "overlap-commit-before:3"),
    ] {
        match &selected {
            Some(selected) if selected == schedule => assert_fails_at(variant, schedule).await,
            Some(_) => {}
            None => {
                let mut test = Command::new(env::current_exe().unwrap());
                let output = test.arg("each_mistake_fails_at_its_overlap").env("RATIFIED_SCHEDULE", schedule).output();
                let report = String::from_utf8(output.unwrap().stdout).unwrap();
                assert!(report.contains("ok. 1 passed"), "{variant:?}: {report}");
            }
        }
    }
}
