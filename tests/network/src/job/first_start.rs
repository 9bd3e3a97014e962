//! A job without a position must not start on a table that may have its rows.

use std::time::Duration;

use ratified_runtime::job::{Command, SeekTarget};

use super::{
    choices::Choice,
    command::apply,
    link::Link,
    program::{self, STATE_VERSION},
    simulation::{Checked, Sim},
    situations::Situation,
};

const STOP_LIMIT: Duration = Duration::from_secs(120);

/// A one-trait sink that cannot tell whether it has rows needs a command before its first run.
pub(super) async fn deploy(sim: &Sim) -> Checked {
    if sim.is_staged() || !sim.has(Choice::Adds) || sim.has(Choice::OwnLoop) {
        return Ok(());
    }
    let was_calm = sim.calm_down().await;
    expect_stop(sim).await?;
    apply(sim, &Command::Seek(SeekTarget::Initial)).await?;
    // The operator would have to repeat a command that a failover loses.
    sim.state().database.replicate_through_next_row();
    sim.state().is_calm = was_calm;
    sim.reach(Situation::FirstDeploy);
    Ok(())
}

pub(super) async fn rename(sim: &Sim) -> Checked {
    let was_calm = sim.calm_down().await;
    if !sim.state().database.rows.is_empty() {
        sim.state().covered.insert(Choice::Rename);
        expect_stop(sim).await?;
    }
    sim.state().is_calm = was_calm;
    Ok(())
}

/// Starts a copy under a name that has no position. It neither parks nor waits as a standby.
async fn expect_stop(sim: &Sim) -> Checked {
    let link = Link::new(sim, "renamed");
    link.life().is_renamed = true;
    let (_, main) = program::build(&link, STATE_VERSION).start();
    let exit = tokio::time::timeout(STOP_LIMIT, link.clone().run(main)).await;
    link.life().is_dead = true;
    let text = exit.map_or_else(|_| "it keeps running".to_owned(), |exit| exit.text);
    if !text.contains("has no stored position") || !text.contains("`seek --to initial`") {
        return Err(format!("a job without a position does not stop: {text}"));
    }
    if sim.state().last_writes.contains_key(&link.name) {
        return Err(format!("{} has written before its stop", link.name));
    }
    Ok(())
}
