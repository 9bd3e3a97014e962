//! Timers, the test tools, a new file under an old name, and the README's own loop. Each checks its own results.

use std::{fs, time::Duration};

use ratified::{
    RuntimeError, SinkError,
    job::{Command, CommandOptions, JobBuilder, SeekTarget, Tick},
    prelude::*,
    testkit::{MemorySink, SinkMethod, check_job},
};

pub async fn run() -> Result<(), BoxError> {
    fs::write("numbers.txt", "5\nseven\n1\n")?;
    let checked = check_job(total).await?;
    assert_eq!(checked.records, [12]);
    let [letter] = &checked.dead_letters[..] else { panic!("{:?}", checked.dead_letters) };
    assert!(letter.cause().contains("invalid digit"));
    assert!(letter.stored_reason().starts_with(letter.cause()));
    next_file().await?;
    own_loop().await
}

/// Doubles the numbers, and writes their sum at the end of the input.
fn total(sink: MemorySink<u64>) -> JobBuilder<LineSource, MemorySink<u64>> {
    Job::named("total")
        .source(LineSource::new("numbers.txt"))
        .parse(|line| Ok(line.parse::<u64>()?))
        .map(|number| number * 2)
        .pure()
        .stateful_with_timer(
            State::version(1),
            |total: &mut u64, number, _emit: &mut Vec<u64>| {
                *total += number;
                Ok(())
            },
            Duration::MAX,
            |total: &mut u64, tick: Tick, emit: &mut Vec<u64>| {
                assert!(tick.is_final);
                emit.push(std::mem::take(total));
                Ok(())
            },
        )
        .sink(sink)
}

async fn next_file() -> Result<(), BoxError> {
    let output = MemorySink::new();
    output.fail_next(SinkMethod::Commit, SinkError::indeterminate("connection reset"));
    let job = || total(output.clone()).state_dir("total.state").with_commands();
    for content in ["1\n2\n", "30\n"] {
        fs::write("numbers.new", content)?;
        fs::rename("numbers.new", "numbers.txt")?;
        job().execute(Command::Seek(SeekTarget::Next), CommandOptions::default()).await?;
        let job = job();
        assert!(!job.readiness().is_ready());
        job.run().await?;
    }
    assert_eq!(output.visible(), [6, 60]);
    assert_eq!(output.pending_transactions(), 0);
    Ok(())
}

async fn own_loop() -> Result<(), BoxError> {
    let squares = || JobSink::named("squares", FileSink::<u64>::json("out"));
    copy(squares().state_dir("squares.state").open().await?, 100).await?;
    fs::remove_dir_all("squares.state")?;
    copy(squares().state_dir("squares.state").open_from_destination().await?, 200).await?;
    copy(squares().state_dir("squares.state").state_in_destination().durable_dir("out").open().await?, 300).await?;
    fs::remove_dir_all("squares.state")?;
    Ok(copy(squares().state_in_destination().durable_dir("out").open().await?, 400).await?)
}

async fn copy(mut sink: JobSink<FileSink<u64>>, end: u64) -> Result<(), RuntimeError> {
    loop {
        let copy = async {
            for n in sink.committed_position::<u64>()?.unwrap_or(0)..end {
                sink.write(n * n).await?;
                if n % 100 == 99 {
                    sink.commit_position(&(n + 1)).await?;
                }
            }
            sink.flush_commits().await
        };
        match copy.await {
            Ok(()) => return sink.close().await,
            Err(error) if error.is_temporary() => sink.reopen().await?,
            Err(error) => return Err(error),
        }
    }
}
