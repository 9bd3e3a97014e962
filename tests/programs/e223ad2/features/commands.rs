//! Every job command, on a custom source and a wrapped direct sink.

use std::{fs, sync::atomic::Ordering};

use anyhow::ensure;
use ratified::{
    author::Wrapped,
    job::{Command, CommandOptions, CommandReport, JobBuilder, SeekTarget},
    prelude::*,
    testkit::wrapper_keeps_optional_methods,
};

use crate::{
    memory::Table,
    numbers::Numbers,
    wrapper::{Forward, LosesResponse},
};

type Source = CustomSource<Forward<Numbers>>;
type Sink = Wrapped<Forward<Direct<Table>>, LosesResponse>;

struct Program {
    output: Table,
    /// The length of each dead letter's position, which is never 0.
    rejects: Table,
    wrapper: LosesResponse,
    state_dir: &'static str,
    end: u64,
}

impl Program {
    /// The sink rejects 0, a step rejects 3, and 7 stops the job.
    fn job(&self) -> JobBuilder<Source, Sink> {
        let output = Forward(Direct::new(self.output.clone()).keep_commits(64));
        let rejects = Direct::new(self.rejects.clone()).write_ahead(Spool::directory("spool")).trial(true);
        Job::named("numbers")
            .source(CustomSource::new(Forward(Numbers::below(self.end))))
            .errors::<anyhow::Error>()
            .try_map(|number| {
                ensure!(number != 7, "an unlucky number");
                if number == 3 { Err(Cause::invalid_record("three").into()) } else { Ok(number) }
            })
            .sink(Wrapped::new(output, self.wrapper.clone()))
            .dead_letters_with(rejects, |letter| letter.position.len() as u64)
            .dead_letter_budget(DeadLetterBudget::unlimited())
            .retry_policy(RetryPolicy::default().max_restarts_without_progress(3))
            .state_dir(self.state_dir)
            .require_position(false)
            .with_commands()
    }

    async fn execute(&self, command: Command) -> Result<CommandReport, RunError> {
        self.job().execute(command, CommandOptions::default().reason("a test").overwrite(true).confirm(|_| true)).await
    }
}

pub async fn run() -> Result<(), BoxError> {
    wrapper_keeps_optional_methods(|probe| Wrapped::new(probe, Unchanged), || 1_u64).await?;
    let mut program = Program {
        output: Table::new("output"),
        rejects: Table::new("rejects"),
        wrapper: LosesResponse::default(),
        state_dir: "first.state",
        end: 5,
    };
    assert_eq!(program.job().run().await?.dead_letters, 2);
    assert_eq!(program.output.rows(), [1, 2, 4]);
    assert!(program.wrapper.decisions.load(Ordering::SeqCst) > 0);

    program.end = 9;
    let status = program.execute(Command::Status).await?;
    assert_eq!(status.clients[0].position.as_deref(), Some("number 5"));
    assert_eq!(status.clients[0].lag.lag_records, Some(4));
    assert!(program.job().run().await.is_err());
    assert!(!program.job().execute(Command::Skip, CommandOptions::default().dry_run(true)).await?.is_applied);
    assert!(program.execute(Command::Skip).await?.is_applied);
    program.job().run().await?;
    assert_eq!(program.output.rows(), [1, 2, 4, 5, 6, 8]);
    assert_eq!(program.rejects.rows().len(), 3);

    fs::write("letters.jsonl", serde_json::to_string(&DeadLetter::new("number 3", "33", "three"))?)?;
    for _ in 0..2 {
        assert_eq!(program.execute(Command::Redrive("letters.jsonl".into())).await?.undelivered, 0);
    }
    assert_eq!(program.output.rows(), [1, 2, 4, 5, 6, 8, 33]);

    // The claims stop a copy without the state, and give it the position.
    program.state_dir = "second.state";
    program.end = 10;
    assert!(program.job().run().await.is_err());
    program.execute(Command::Seek(SeekTarget::Destination)).await?;
    program.job().run().await?;
    assert_eq!(program.output.rows(), [1, 2, 4, 5, 6, 8, 33, 9]);

    program.end = 8;
    assert!(program.job().run().await.is_err());
    program.execute(Command::Accept).await?;
    assert_eq!(program.job().run().await?.records_in, 0);

    program.end = 13;
    program.execute(Command::Seek(SeekTarget::At("12".to_owned()))).await?;
    program.job().run().await?;
    program.execute(Command::Reset).await?;
    program.end = 2;
    program.job().run().await?;
    assert_eq!(program.output.rows(), [1, 2, 4, 5, 6, 8, 33, 9, 12, 1]);
    Ok(())
}

struct Unchanged;

impl<S: ratified::TwoPhaseSink> ratified::author::Wrapper<S> for Unchanged {}
