//! A topic keeps the contract of a two-phase sink, whatever log it is over.

use async_trait::async_trait;

use super::*;
use crate::testkit::{HarnessError, SinkHarness, run_all};

/// A kind of log.
#[async_trait]
pub(super) trait LogFactory: Send + Sync {
    type Place: Send + Sync;

    /// A place for one.
    async fn place(&self) -> Result<Self::Place, HarnessError>;

    /// The topic there, as another process would open it.
    async fn topic(&self, at: &Self::Place) -> Result<Topic, HarnessError>;
}

struct Harness<L>(L);

#[async_trait]
impl<L: LogFactory> SinkHarness for Harness<L> {
    type Sink = TopicSink;
    type Location = L::Place;

    async fn fresh(&self) -> Result<L::Place, HarnessError> {
        self.0.place().await
    }

    async fn instance(&self, at: &L::Place) -> Result<TopicSink, HarnessError> {
        Ok(self.0.topic(at).await?.sink())
    }

    fn record(&self, number: u64) -> Message {
        Message::new(number.to_string())
    }

    async fn visible(&self, at: &L::Place) -> Result<Vec<u64>, HarnessError> {
        let mut reader = self.0.topic(at).await?.reader().until_end();
        reader.seek(None).await.map_err(|cause| cause.to_string())?;
        Ok(read(&mut reader).await.iter().map(|text| text.parse()).collect::<Result<_, _>>()?)
    }
}

/// Runs all checks but two: a topic does not tell what is visible, and its logs cannot be broken for staging alone.
pub(super) async fn assert_sink_contract(logs: impl LogFactory) {
    let report = run_all(&Harness(logs)).await;
    report.assert();
    assert_eq!(report.skipped, ["list_visible_names_what_was_committed", "write_error_surfaces_at_pre_commit"]);
}

struct Directories;

#[async_trait]
impl LogFactory for Directories {
    type Place = TempDir;

    async fn place(&self) -> Result<TempDir, HarnessError> {
        Ok(TempDir::new()?)
    }

    async fn topic(&self, at: &TempDir) -> Result<Topic, HarnessError> {
        Ok(open(at).await)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_in_a_directory_passes_the_testkit() {
    assert_sink_contract(Directories).await;
}
