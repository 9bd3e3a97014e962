//! The drill of `kafka-relay`: exact, whoever is killed, and failing with a sink that is broken on purpose.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "test code")]

mod common;

mod kafka {
    use ratified_servers::{program::numbers, tally};

    use crate::common::drill;

    const DRILL: &str = env!("CARGO_BIN_EXE_drill-kafka");

    #[test]
    fn slow_a_relay_between_topics_of_kafka_is_exact_whoever_is_killed() {
        // The broker dies when a commit is decided, PostgreSQL when a transaction is half staged.
        let told = drill(DRILL, &["--kills", "8", "--seed", "1292", "--purchases", "600"], 0);
        assert!(told.contains("exactly once in both places; seed 1292"), "{told}");
        // What is no purchase is in no topic.
        assert_eq!(numbers(&told, "in 2 passes"), [1200, 1064, 1200], "{told}");
        for name in ["lost", "duplicated", "never decided", "passes out of order"] {
            assert_eq!(numbers(&told, name), [0, 0], "{name}: {told}");
        }
        // Job, coordinator, both, embedded, PostgreSQL, Kafka, and all.
        assert_eq!(numbers(&told, "all"), [1, 1, 2, 2, 1, 1, 8], "{told}");
        tally::seed("drill of kafka-relay", 1292);
    }

    #[test]
    fn slow_a_drill_finds_a_sink_that_takes_a_repeated_commit_for_done() {
        // The job dies when a commit is decided, and when it is visible in PostgreSQL only.
        let args = ["--kills", "2", "--seed", "165", "--purchases", "200", "--sabotage", "forgetful"];
        let told = drill(DRILL, &args, 1);
        assert!(told.contains("NOT exactly once; seed 165"), "{told}");
        let lost = numbers(&told, "lost");
        assert!(lost[0] > 0 && lost[1] == 0, "PostgreSQL commits directly, so only the topic loses rows: {told}");
    }
}
