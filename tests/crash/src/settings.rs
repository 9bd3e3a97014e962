//! The settings of a scenario in `tests/matrix/drills`, which a `drill-*` program passes to the test.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::Sabotage;

/// The settings of one run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Settings {
    /// The absolute directory of the jobs' files and of the [summary](Self::summary).
    pub dir: PathBuf,
    /// The total number of kills.
    pub kills: usize,
    /// The seed of the kill schedule.
    pub seed: u64,
    /// A deliberate defect of the sink.
    pub sabotage: Option<Sabotage>,
    /// The inputs per pass. For change capture, the source transactions per second.
    pub inputs: u64,
    /// The inputs per transaction.
    pub per_txn: u64,
    /// The bootstrap servers of an existing Kafka cluster.
    pub brokers: Option<String>,
    /// Whether Spark reads a lake table too.
    pub spark: bool,
}

impl Settings {
    /// The environment variable that holds the settings as JSON.
    pub const VARIABLE: &str = "TEST_DRILL";
    /// The start of the summary's last line if the output is exact.
    pub const EXACT: &str = "exactly once";
    /// The start of that line if it is not.
    pub const NOT_EXACT: &str = "NOT exactly once";
    /// The start of that line if no wrong row was found, but a job exited or paused for too long.
    pub const NOT_AVAILABLE: &str = "NOT available";

    /// Returns the file to which the scenario writes its result.
    pub fn summary(&self) -> PathBuf {
        self.dir.join("summary.txt")
    }
}
