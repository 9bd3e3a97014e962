//! A direct sink that reports the id of its target.

use std::env;

use async_trait::async_trait;
use ratified::{
    SinkError,
    direct::{DirectSink, Marker},
};

/// Adds the id in the variable `TARGET_ID` to a sink.
pub(super) struct Identified<S>(pub(super) S);

#[async_trait]
impl<S: DirectSink<Record = String>> DirectSink for Identified<S> {
    type Record = String;
    type Transaction = S::Transaction;

    fn destination(&self) -> String {
        self.0.destination()
    }

    async fn begin(&self, key: &str) -> Result<S::Transaction, SinkError> {
        self.0.begin(key).await
    }

    async fn write(&self, transaction: &mut S::Transaction, records: &[String]) -> Result<(), SinkError> {
        self.0.write(transaction, records).await
    }

    async fn commit(&self, transaction: S::Transaction, marker: Marker<'_>) -> Result<(), SinkError> {
        self.0.commit(transaction, marker).await
    }

    async fn marker(&self, key: &str) -> Result<Option<String>, SinkError> {
        self.0.marker(key).await
    }

    async fn target_id(&self) -> Result<Option<String>, SinkError> {
        Ok(Some(env::var("TARGET_ID").unwrap_or_else(|_| "original".to_owned())))
    }
}
