//! Runs Kafka's own `kafka-transactions` tool.

use super::{Kafka, LIGHT_JVM, QUIET};

impl Kafka {
    /// Aborts the open transaction that starts at this offset, in this partition only.
    ///
    /// # Panics
    /// If no open transaction starts there.
    pub fn abort_hanging(&self, topic: &str, partition: u32, start_offset: u64) {
        let mut command = self.java();
        command.args(LIGHT_JVM).args(QUIET).arg("org.apache.kafka.tools.TransactionsCommand");
        command.args(["--bootstrap-server", &self.brokers(), "abort", "--topic", topic]);
        command.args(["--partition", &partition.to_string(), "--start-offset", &start_offset.to_string()]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}
