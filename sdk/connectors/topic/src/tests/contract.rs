//! Runs the testkit's standard checks of a two-phase sink on a topic in a directory. `nats/mod.rs` reuses the harness
//! for NATS.

use async_trait::async_trait;
use ratified_runtime::testkit::{HarnessError, SinkHarness, run_all};

use super::*;

/// Creates topics over one kind of log.
#[async_trait]
pub(super) trait LogFactory: Send + Sync {
    type Location: Send + Sync;

    /// Returns an unused location for a log.
    async fn new_location(&self) -> Result<Self::Location, HarnessError>;

    /// Opens a new instance of the topic at this location, as another process would.
    async fn topic(&self, location: &Self::Location) -> Result<Topic, HarnessError>;
}

/// Lets the testkit create topics, write numbered records to them, and read back the committed ones.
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

    /// Returns the numbers of the committed records, as a new reader sees them.
    async fn visible(&self, location: &L::Location) -> Result<Vec<u64>, HarnessError> {
        let mut reader = self.0.topic(location).await?.reader().until_end();
        reader.seek(None).await.map_err(|cause| cause.to_string())?;
        Ok(read(&mut reader).await.iter().map(|text| text.parse()).collect::<Result<_, _>>()?)
    }
}

/// Asserts that every check passes, and that exactly two are skipped. One needs a list of the committed transactions,
/// which a topic does not offer. The other needs writes to fail before the prepare, which this harness cannot arrange.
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
