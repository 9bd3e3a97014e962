//! The sink passes the kit for sink authors.

use std::{
    marker::PhantomData,
    sync::{
        LazyLock,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use async_trait::async_trait;
use ratified::{
    prelude::*,
    testkit::{
        HarnessError, KillHarness, SinkHarness, run_all, run_direct, run_direct_kills, run_every_mode,
        run_optional_methods,
    },
};

use crate::bank::{Bank, Db, Payment, Server, Sink, booking};
use crate::drivers::{MySql, Pool, Postgres};

struct Harness<DB> {
    /// Started on first use, so that the kit's child processes start none.
    server: LazyLock<Server>,
    schemas: AtomicU32,
    db: PhantomData<fn() -> DB>,
}

fn harness<DB: Db>() -> Harness<DB> {
    Harness { server: LazyLock::new(DB::start), schemas: AtomicU32::new(0), db: PhantomData }
}

#[async_trait]
impl<DB: Db> SinkHarness for Harness<DB> {
    type Sink = Direct<Sink<DB>>;
    type Location = Bank<DB>;

    async fn fresh(&self) -> Result<Bank<DB>, HarnessError> {
        Ok(Bank::new(&self.server, &format!("kit{}", self.schemas.fetch_add(1, Relaxed))))
    }

    async fn instance(&self, at: &Bank<DB>) -> Result<Self::Sink, HarnessError> {
        self.instance_at(at.url()).await
    }

    fn record(&self, number: u64) -> Payment {
        Payment { id: number.cast_signed(), cents: 1 }
    }

    fn invalid_record(&self) -> Option<Payment> {
        Some(Payment { id: 0, cents: -1 })
    }

    async fn visible(&self, at: &Bank<DB>) -> Result<Vec<u64>, HarnessError> {
        Ok(at.sql("SELECT id FROM ledger ORDER BY seq").lines().map(str::parse).collect::<Result<_, _>>()?)
    }

    async fn recreate_output(&self, at: &Bank<DB>) -> Result<bool, HarnessError> {
        if DB::IS_POSTGRES {
            at.sql("DROP TABLE ledger; CREATE TABLE ledger (seq serial, id bigint, cents int)");
        }
        Ok(DB::IS_POSTGRES)
    }

    fn large_records(&self) -> u64 {
        1500
    }
}

#[async_trait]
impl<DB: Db> KillHarness for Harness<DB> {
    type Address = String;

    fn address(&self, at: &Bank<DB>) -> String {
        at.url()
    }

    async fn instance_at(&self, url: String) -> Result<Self::Sink, HarnessError> {
        Ok(booking(&Pool::new(&url)).write_ahead())
    }
}

/// Leaves the kills and cancellations of spooled commits to the slow tests.
async fn check<DB: Db>() {
    let harness = harness::<DB>();
    run_direct_kills(&harness).await.assert();
    run_direct(&harness).await.assert();
    run_optional_methods(&harness).await.assert();
    run_all(&harness).await.assert();
}

driver_tests!(check: the_kit_passes_on_postgresql Postgres, the_kit_passes_on_mariadb MySql);
#[cfg(feature = "_driver-tests")]
driver_tests!(check: slow_with_sqlx08_on_postgresql Postgres08,
    slow_with_sqlx08_on_mariadb MySql08, slow_with_deadpool Deadpool, slow_with_diesel Diesel,
        slow_with_tokio_postgres Tokio);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_every_mode_of_the_kit_passes_on_postgresql() {
    run_every_mode(&harness::<Postgres>()).await.assert();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_every_mode_of_the_kit_passes_on_mariadb() {
    run_every_mode(&harness::<MySql>()).await.assert();
}
