//! Runs the testkit's checks of the two-phase sink contract on a topic. `nats/mod.rs` reuses the harness for NATS.

use async_trait::async_trait;

use super::*;
use crate::testkit::{HarnessError, SinkHarness, run_all};

/// Creates topics over one kind of log.
#[async_trait]
pub(super) trait LogFactory: Send + Sync {
    type Location: Send + Sync;

    /// Returns an unused location for a log.
    async fn new_location(&self) -> Result<Self::Location, HarnessError>;

    /// Opens a new instance of the topic at this location, as another process would.
    async fn topic(&self, location: &Self::Location) -> Result<Topic, HarnessError>;
}

struct Harness<L>(L);

#[async_trait]
impl<L: LogFactory> SinkHarness for Harness<L> {
    type Sink = TopicSink;
    type Location = L::Location;

    async fn fresh(&self) -> Result<L::Location, HarnessError> {
        self.0.new_location().await
    }

    async fn instance(&self, location: &L::Location) -> Result<TopicSink, HarnessError> {
        Ok(self.0.topic(location).await?.sink())
    }

    fn record(&self, number: u64) -> Message {
        Message::new(number.to_string())
    }

    async fn visible(&self, location: &L::Location) -> Result<Vec<u64>, HarnessError> {
        let mut reader = self.0.topic(location).await?.reader().until_end();
        reader.seek(None).await.map_err(|cause| cause.to_string())?;
        Ok(read(&mut reader).await.iter().map(|text| text.parse()).collect::<Result<_, _>>()?)
    }
}

/// Runs all checks but two: a topic cannot list its visible transactions, and the harness cannot make only the staging
/// writes fail.
pub(super) async fn assert_sink_contract(logs: impl LogFactory) {
    let report = run_all(&Harness(logs)).await;
    report.assert();
    assert_eq!(report.skipped, ["list_visible_names_what_was_committed", "write_error_surfaces_at_pre_commit"]);
}

struct Directories;

#[async_trait]
impl LogFactory for Directories {
    type Location = TempDir;

    async fn new_location(&self) -> Result<TempDir, HarnessError> {
        Ok(TempDir::new()?)
    }

    async fn topic(&self, location: &TempDir) -> Result<Topic, HarnessError> {
        Ok(open(location).await)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_in_a_directory_passes_the_testkit() {
    assert_sink_contract(Directories).await;
}
