//! Counts the kills of a crash test, and prints them as a table.
//!
//! The table has a row for each kill point, which is a named step of a commit. It has a column for each kind of victim:
//! the job, its coordinator, both, or a server that the job uses, such as PostgreSQL. The column `embedded` counts the
//! kills of a job that runs the coordinator inside its own process.

use std::{fmt, time::Duration};

use ratified::Committed;
use ratified_crash::{
    plan::{Moment, PlannedFault},
    scenario::Trial,
};

use crate::{Fault, KillPoint, KillTargets, Pass};

/// The processes that one kill hit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Victim {
    /// The processes that this kind of kill names, such as the job for `Fault::KillJob`.
    KilledBy(Fault),
    /// A job that runs the coordinator inside its own process, so that both die together.
    Embedded,
}

/// The kills of a crash test, and the recovery work that they caused.
#[derive(Debug, Clone, Default)]
pub struct KillStats {
    /// The kill points of the test, which are the rows of the table.
    points: Vec<KillPoint>,
    /// The names of the external servers. `Fault::KillServer` has an index into this list.
    servers: Vec<&'static str>,
    /// The point and the victim of each kill. A kill at a random time has no point.
    kills: Vec<(Option<KillPoint>, Victim)>,
    /// One entry for each *replayed* commit: one that was decided before a kill, and that the restarted job applied to
    /// the sink. The entry is `Committed::Already` if the sink had published the data before the kill.
    replays: Vec<Committed>,
    /// The number of times that the job exited with an error because a server was killed.
    exits: u64,
    /// The number of passes, each of which is one run of the job through its whole input.
    pub passes: u64,
    /// The duration of all passes.
    pub elapsed: Duration,
}

impl KillStats {
    pub(crate) fn new(targets: &KillTargets) -> Self {
        Self { points: targets.points.to_vec(), servers: targets.servers.clone(), ..Self::default() }
    }

    /// Counts a kill in its row (the kill point) and its column (the victim).
    pub(crate) fn record_kill(&mut self, planned: &PlannedFault, pass: &Pass) {
        let point = match &planned.moment {
            // The schedule names a kill point by its short name, `word`. Look up the full entry.
            Moment::At { point, .. } => self.points.iter().copied().find(|known| known.word == point),
            // The kill came after a random delay.
            Moment::After { .. } => None,
        };
        // In some passes, the coordinator runs inside the job. A kill of the job, of the coordinator or of both then
        // hits the same process, and counts as `Embedded`. `with_embedded_coordinator` identifies these three kinds by
        // mapping them to `KillJob`. A kill of an external server keeps its own column.
        let is_embedded =
            pass.has_embedded_coordinator() && planned.fault.with_embedded_coordinator() == Fault::KillJob;
        let victim = if is_embedded { Victim::Embedded } else { Victim::KilledBy(planned.fault) };
        self.kills.push((point, victim));
    }

    /// Copies the totals from `trial`, which is the state of the finished kill loop.
    pub(crate) fn finish(&mut self, trial: &Trial, elapsed: Duration) {
        self.replays.clone_from(&trial.replays);
        self.exits = trial.exits;
        self.elapsed = elapsed;
    }

    /// Returns the number of kills whose point and victim match.
    fn count(&self, is_counted: impl Fn(Option<KillPoint>, Victim) -> bool) -> usize {
        self.kills.iter().filter(|(point, victim)| is_counted(*point, *victim)).count()
    }

    /// Returns the victim and the heading of each column.
    fn columns(&self) -> Vec<(Victim, &'static str)> {
        let mut columns = vec![
            (Victim::KilledBy(Fault::KillJob), "job"),
            (Victim::KilledBy(Fault::KillCoordinator), "coord."),
            (Victim::KilledBy(Fault::KillJobAndCoordinator), "both"),
            (Victim::Embedded, "embedded"),
        ];
        for (index, name) in self.servers.iter().enumerate() {
            columns.push((Victim::KilledBy(Fault::KillServer(index)), *name));
        }
        columns
    }
}

impl fmt::Display for KillStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = self.columns();
        // The headings.
        write!(f, "{:<44}", "kills survived")?;
        for (_, name) in &columns {
            write!(f, "{name:>width$}", width = column_width(name))?;
        }
        writeln!(f, "{:>7}", "all")?;
        // One row per kill point, and one for the kills at a random time (`None`).
        for point in self.points.iter().copied().map(Some).chain([None]) {
            write!(f, "  {:<42}", point.map_or("at a random moment", |point| point.description))?;
            for (victim, name) in &columns {
                let count = self.count(|kill_point, kill_victim| kill_point == point && kill_victim == *victim);
                write!(f, "{count:>width$}", width = column_width(name))?;
            }
            writeln!(f, "{:>7}", self.count(|kill_point, _| kill_point == point))?;
        }
        // The totals of the columns.
        write!(f, "  {:<42}", "all")?;
        for (victim, name) in &columns {
            let count = self.count(|_, kill_victim| kill_victim == *victim);
            write!(f, "{count:>width$}", width = column_width(name))?;
        }
        writeln!(f, "{:>7}", self.count(|_, _| true))?;
        // Below the table, the recovery work that the kills caused.
        let replayed = self.replays.len();
        let already = self.replays.iter().filter(|result| **result == Committed::Already).count();
        writeln!(f)?;
        writeln!(f, "{:<44}{replayed:>14}", "commits replayed after a restart")?;
        writeln!(f, "{:<44}{already:>14}", "  of which already published")?;
        if !self.servers.is_empty() {
            writeln!(f, "{:<44}{:>14}", "job exits caused by a server kill", self.exits)?;
        }
        Ok(())
    }
}

fn column_width(name: &str) -> usize {
    name.len().max(7) + 2
}
