//! The sink contract.

use std::fs;

use async_trait::async_trait;
use ratified_lake::LakeSink;
use ratified_runtime::{
    TwoPhaseSink as _,
    testkit::{self, HarnessError, Medium, SinkHarness},
};

use super::{Fixture, Lake, Row, row};

#[async_trait]
impl<X: Fixture> SinkHarness for Lake<X> {
    type Sink = LakeSink<X::Format, Row>;
    type Location = ();

    async fn fresh(&self) -> Result<(), HarnessError> {
        self.next_table();
        self.sink().writer().await?;
        Ok(())
    }

    async fn instance(&self, (): &()) -> Result<Self::Sink, HarnessError> {
        Ok(self.sink().memory_bytes(4 << 20))
    }

    fn record(&self, number: u64) -> Row {
        Row { label: Some("x".repeat(100)), ..row(number) }
    }

    async fn visible(&self, (): &()) -> Result<Vec<u64>, HarnessError> {
        Ok(self.ids_in_order())
    }

    async fn break_medium(&self, (): &()) -> Result<Medium, HarnessError> {
        let staging = self.directory().await.join("_ratified");
        fs::create_dir_all(&staging)?;
        fs::write(staging.join("default"), "not a directory")?;
        Ok(Medium::Broken)
    }
}

pub(crate) async fn testkit(lake: &Lake<impl Fixture>) {
    testkit::run_all(lake).await.assert();
}

/// The checks that depend on how a store lists, copies and deletes.
pub(crate) async fn storage_checks(lake: &Lake<impl Fixture>) {
    testkit::abort_without_a_handle_removes_staged_data(lake).await.unwrap();
    testkit::abort_of_nothing_succeeds(lake).await.unwrap();
    testkit::list_staged_tells_clients_apart(lake).await.unwrap();
    testkit::list_visible_names_what_was_committed(lake).await.unwrap();
}
