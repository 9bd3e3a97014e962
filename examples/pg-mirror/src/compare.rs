//! The commands that compare the target with the source.

use std::process::ExitCode;

use ratified::postgres::{Comparison, MirrorSink, Verification};

#[derive(Clone, Copy)]
pub(crate) enum Compare {
    Verify { repairs: bool },
    Cutover,
}

impl Compare {
    /// Returns the exit code, or `None` if the job must first run until it has caught up.
    pub(crate) async fn begin(self, sink: &MirrorSink) -> anyhow::Result<Option<ExitCode>> {
        match self {
            Self::Verify { repairs } => Box::pin(verify_and_repair(sink, repairs)).await,
            Self::Cutover if sink.is_running().await.map_err(anyhow::Error::msg)? => self.finish(sink).await.map(Some),
            Self::Cutover => Ok(None),
        }
    }

    pub(crate) async fn finish(self, sink: &MirrorSink) -> anyhow::Result<ExitCode> {
        match self {
            Self::Verify { .. } => Ok(Box::pin(verify_and_repair(sink, false)).await?.unwrap_or(ExitCode::FAILURE)),
            Self::Cutover => Box::pin(cutover(sink)).await,
        }
    }
}

fn show_progress(table: &Comparison, left: usize) {
    eprintln!("{table}; tables left: {left}");
}

/// The tables that are not equal, and the count.
fn summary(verified: &Verification) -> Vec<String> {
    let (equal, others): (Vec<_>, Vec<_>) = verified.tables.iter().partition(|table| table.is_equal());
    let count = format!("{} of {} tables are equal", equal.len(), verified.tables.len());
    others.iter().map(ToString::to_string).chain([count]).collect()
}

async fn verify(sink: &MirrorSink) -> anyhow::Result<Verification> {
    let verified = sink.verify(show_progress).await.map_err(anyhow::Error::msg)?;
    println!("{}", summary(&verified).join("\n"));
    Ok(verified)
}

async fn verify_and_repair(sink: &MirrorSink, repairs: bool) -> anyhow::Result<Option<ExitCode>> {
    let mut verified = verify(sink).await?;
    let differing = verified.differing();
    if !differing.is_empty() && repairs {
        println!("copying the differing tables again");
        if !sink.copy_again(&differing).await.map_err(anyhow::Error::msg)? {
            return Ok(None);
        }
        verified = verify(sink).await?;
    } else if !differing.is_empty() {
        println!("to copy the differing tables again, add --repair");
    }
    Ok(Some(if verified.tables.iter().all(Comparison::is_equal) { ExitCode::SUCCESS } else { ExitCode::FAILURE }))
}

/// Standard output is an SQL script, so that it can be run in the target.
async fn cutover(sink: &MirrorSink) -> anyhow::Result<ExitCode> {
    let comment = |text: &str| println!("-- {}", text.replace(char::is_control, " "));
    let done = sink.cutover(show_progress).await.map_err(anyhow::Error::msg)?;
    summary(&done.verification).iter().for_each(|line| comment(line));
    if !done.verification.tables.iter().all(Comparison::is_equal) {
        comment("the target is not ready; run `verify --repair`, and repeat `cutover`");
        return Ok(ExitCode::FAILURE);
    }
    comment(&format!("sequences that continue after the source's: {}", done.sequences.len()));
    done.unpublished.iter().for_each(|table| comment(&format!("table {table} is not published, and was not mirrored")));
    done.jobs.iter().for_each(|job| comment(&format!("job {job} can continue in the target")));
    done.left_jobs.iter().for_each(|job| comment(&format!("the target has no state of job {job}")));
    for definition in done.outdated.iter().chain(&done.missing) {
        match &definition.statement {
            Some(statement) => println!("{statement};"),
            None => comment(&format!("copy {} with pg_dump --schema-only", definition.name)),
        }
    }
    if !done.is_ready() {
        let missing = done.missing.len();
        let outdated = done.outdated.len();
        comment(&format!("definitions that the target lacks: {missing}; outdated ones: {outdated}"));
        comment("review this script, run it in the target, and repeat `cutover`");
        return Ok(ExitCode::FAILURE);
    }
    comment("the target is ready; stop the mirror, run it with --retire, and point the application at the target");
    Ok(ExitCode::SUCCESS)
}
