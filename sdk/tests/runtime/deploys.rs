//! A new copy of a job replaces a running one only if it can run.

use std::time::Duration;

use ratified::{job::JobBuilder, prelude::*};

use crate::support::{
    World,
    site::{Row, Running, Site},
};

fn job(site: &Site, input: &str, out: &str, version: u32) -> JobBuilder<CsvSource<Row>, FileSink<u64>> {
    let count = |count: &mut u64, _: Row, emit: &mut Vec<u64>| {
        *count += 1;
        emit.push(*count);
        Ok(())
    };
    Job::named("load")
        .source(CsvSource::<Row>::new(site.path(input)).follow(true))
        .stateful(State::version(version), count)
        .sink(FileSink::json(site.path(out)))
        .checkpoint_interval(Duration::from_millis(20))
        .stop_on_signals(false)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_cannot_run_leaves_the_healthy_one_alone() {
    let world = World::start().await;
    for has_coordinator in [true, false] {
        let site = Site::new();
        let copy = |input, out, version| match job(&site, input, out, version) {
            job if has_coordinator => job.coordinator_api(world.api()),
            job => job.state_in_destination().durable_dir(site.path("")),
        };
        site.append([0]);
        let healthy = Running::start(copy("in.csv", "out", 1));
        site.until_rows(1).await;
        let mut mistakes =
            vec![(copy("missing.csv", "out", 1), "missing.csv"), (copy("in.csv", "out", 2), "version 1")];
        if has_coordinator {
            std::fs::write(site.path("file"), "").unwrap();
            mistakes.push((copy("in.csv", "file/out", 1), "file/out"));
        }
        let mut rows = 1;
        for (mistake, symptom) in mistakes {
            let error = mistake.run().await.unwrap_err().to_string();
            assert!(error.contains(symptom), "{error}");
            site.append([0]);
            rows += 1;
            while site.rows("out").len() < rows {
                assert!(!healthy.task.is_finished(), "the healthy copy has stopped after: {error}");
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }

        let successor = copy("in.csv", "out", 1);
        let readiness = successor.readiness();
        let successor = Running::start(successor);
        while !readiness.is_ready() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        site.append([0]);
        assert!(healthy.task.await.unwrap().unwrap_err().is_fenced());
        site.until_rows(rows + 1).await;
        successor.stop().await.unwrap();
        assert_eq!(site.rows("out"), Vec::from_iter(1..=rows as u64 + 1));
    }
}
