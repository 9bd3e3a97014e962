//! The sink under each API, with and without a disk.

use std::{collections::BTreeMap, fs};

use ratified::{
    Barrier, CheckpointId, CoordinatorApi, EngineSinkBuilder,
    job::{Command, CommandOptions, SeekTarget},
    prelude::*,
    testkit::TestCoordinator,
};

use crate::bank::{Bank, Db, Payment, booking, payments};

on_every_driver!(jobs:
    a_job_with_a_state_directory_resumes,
    large_keyed_state_needs_no_disk,
    the_commands_need_no_disk,
    the_only_writer_notices_a_rename,
);
on_every_driver!(loops: an_own_loop_resumes, an_engine_applies_its_spool_after_a_crash);

async fn a_job_with_a_state_directory_resumes<DB: Db>(bank: Bank<DB>) {
    for count in [10, 10, 25] {
        let job = Job::named("payments").source(MemorySource::new(payments(0..count))).sink(booking(&bank.pool));
        job.state_dir(bank.dir.path()).run().await.unwrap();
        assert_eq!(bank.totals(), [count; 3]);
    }
}

async fn large_keyed_state_needs_no_disk<DB: Db>(bank: Bank<DB>) {
    let deduplicate = |seen: &mut BTreeMap<i64, String>, payment: Payment, emit: &mut Vec<Payment>| {
        if seen.insert(payment.id, "x".repeat(50_000)).is_none() {
            emit.push(payment);
        }
        Ok(())
    };
    for input in [payments(0..30), [payments(0..30), payments(0..40)].concat()] {
        let job = Job::named("payments").source(MemorySource::new(input)).stateful(State::version(1), deduplicate);
        job.sink(booking(&bank.pool)).state_in_destination().run().await.unwrap();
    }
    assert_eq!(bank.totals(), [40; 3]);
    assert_eq!(bank.sql("SELECT max(part) FROM ratified_sqlx_state"), "1");
}

async fn the_commands_need_no_disk<DB: Db>(bank: Bank<DB>) {
    let [input, letters] = ["in.jsonl", "letters.jsonl"].map(|name| bank.dir.path().join(name));
    fs::write(&input, "{\"id\":1,\"cents\":1}\n{\"id\":2,\"cents\":0}\n").unwrap();
    let job = || bank.job_from(JsonLinesSource::<Payment>::new(&input), booking(&bank.pool).overwrites(false));
    let execute = async |command| job().execute(command, CommandOptions::default()).await.unwrap();
    job().run().await.unwrap();
    let status = execute(Command::Status).await.to_string();
    assert!(status.contains("line 2"), "{status}");

    let letter = bank.sql("SELECT position FROM rejects");
    let corrected = serde_json::json!({"position": letter, "content": r#"{"id":2,"cents":1}"#, "reason": ""});
    fs::write(&letters, format!("{corrected}\n")).unwrap();
    for _ in 0..2 {
        execute(Command::Redrive(letters.clone())).await;
        assert_eq!(bank.totals(), [2; 3]);
    }
    for (command, rows) in [(Command::Seek(SeekTarget::Start), 3), (Command::Reset, 4)] {
        execute(command).await;
        job().run().await.unwrap();
        assert_eq!(bank.totals(), [rows, rows, 2]);
    }
}

async fn the_only_writer_notices_a_rename<DB: Db>(bank: Bank<DB>) {
    bank.finish(10).await;
    let renamed =
        Job::named("ledger").source(MemorySource::new(payments(0..10))).sink(booking(&bank.pool).only_writer(true));
    let error = renamed.state_in_destination().run().await.unwrap_err();
    assert!(error.to_string().contains("its output is not empty"), "{error}");
    assert_eq!(bank.totals(), [10; 3]);
}

async fn an_own_loop_resumes<DB: Db>(bank: Bank<DB>) {
    let mut booked = 0;
    for has_disk in [false, true] {
        for end in [10, 20] {
            let named = JobSink::named(format!("loop-{has_disk}"), booking(&bank.pool));
            let named = named.sink_options(move |options| options.first_start(end == 10));
            let named = if has_disk { named.state_dir(bank.dir.path()) } else { named.state_in_destination() };
            let mut sink = named.open().await.unwrap();
            let start = sink.committed_position::<i64>().unwrap().unwrap_or(0);
            assert_eq!(start, end - 10);
            for payment in payments(booked..booked + 10) {
                sink.write(payment).await.unwrap();
            }
            sink.commit_position(&end).await.unwrap();
            sink.close().await.unwrap();
            booked += 10;
            assert_eq!(bank.totals(), [booked; 3]);
        }
    }
}

async fn an_engine_applies_its_spool_after_a_crash<DB: Db>(bank: Bank<DB>) {
    let coordinator = TestCoordinator::start().await;
    let builder =
        || EngineSinkBuilder::new(booking(&bank.pool).write_ahead(), CoordinatorApi::new(&coordinator.url()).unwrap());
    let [none, first] = [0, 1].map(CheckpointId::new);
    let mut crashed = builder().first_start(true).open("engine".parse().unwrap(), Some(none), None).await.unwrap();
    for payment in payments(0..10) {
        crashed.write(payment).await.unwrap();
    }
    let snapshot = crashed.pre_commit(Barrier::checkpoint(first)).await.unwrap();
    drop(crashed);
    assert_eq!(bank.totals(), [0; 3]);
    for _ in 0..2 {
        let restored = builder().open("engine".parse().unwrap(), Some(first), Some(snapshot.clone())).await.unwrap();
        restored.close().await.unwrap();
        assert_eq!(bank.totals(), [10; 3]);
    }
}
