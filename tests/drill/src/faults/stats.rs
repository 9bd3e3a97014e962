//! The kills that were survived, as a table.

use std::{fmt, time::Duration};

use ratified::Committed;
use ratified_crash::{
    plan::{Moment, Order},
    scenario::Trial,
};

use crate::{Fault, KillPoint, KillTargets, Pass};

/// A column of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Victim {
    Of(Fault),
    /// The job with its embedded coordinator.
    Embedded,
}

/// What was killed when, and what it took.
#[derive(Debug, Clone, Default)]
pub struct KillStats {
    points: Vec<KillPoint>,
    servers: Vec<&'static str>,
    /// A kill at a random moment has no point.
    kills: Vec<(Option<KillPoint>, Victim)>,
    /// The results of the commits that a process applied for its predecessor.
    replays: Vec<Committed>,
    /// Jobs that ended with an error when a server was killed under them.
    exits: u64,
    /// How often the input was gone through.
    pub passes: u64,
    /// How long all of it took.
    pub elapsed: Duration,
}

impl KillStats {
    pub(crate) fn new(targets: &KillTargets) -> Self {
        Self { points: targets.points.to_vec(), servers: targets.servers.clone(), ..Self::default() }
    }

    pub(crate) fn record_kill(&mut self, order: &Order, pass: &Pass) {
        let point = match &order.moment {
            Moment::At { point, .. } => self.points.iter().copied().find(|known| known.word == point),
            Moment::After { .. } => None,
        };
        let is_embedded = pass.has_embedded_coordinator() && order.fault.with_embedded_coordinator() == Fault::KillJob;
        self.kills.push((point, if is_embedded { Victim::Embedded } else { Victim::Of(order.fault) }));
    }

    pub(crate) fn finish(&mut self, trial: &Trial, took: Duration) {
        self.replays.clone_from(&trial.replays);
        self.exits = trial.exits;
        self.elapsed = took;
    }

    fn count(&self, is_counted: impl Fn(Option<KillPoint>, Victim) -> bool) -> usize {
        self.kills.iter().filter(|(point, dead)| is_counted(*point, *dead)).count()
    }

    fn columns(&self) -> Vec<(Victim, &'static str)> {
        let mut columns = vec![
            (Victim::Of(Fault::KillJob), "job"),
            (Victim::Of(Fault::KillCoordinator), "coord."),
            (Victim::Of(Fault::KillJobAndCoordinator), "both"),
            (Victim::Embedded, "embedded"),
        ];
        columns
            .extend(self.servers.iter().enumerate().map(|(index, name)| (Victim::Of(Fault::KillServer(index)), *name)));
        columns
    }
}

impl fmt::Display for KillStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = self.columns();
        write!(f, "{:<44}", "kills survived")?;
        for (_, name) in &columns {
            write!(f, "{name:>width$}", width = width(name))?;
        }
        writeln!(f, "{:>7}", "all")?;
        for point in self.points.iter().copied().map(Some).chain([None]) {
            write!(f, "  {:<42}", point.map_or("at a random moment", |point| point.description))?;
            for (dead, name) in &columns {
                let count = self.count(|p, d| p == point && d == *dead);
                write!(f, "{count:>width$}", width = width(name))?;
            }
            writeln!(f, "{:>7}", self.count(|p, _| p == point))?;
        }
        write!(f, "  {:<42}", "all")?;
        for (dead, name) in &columns {
            write!(f, "{:>width$}", self.count(|_, d| d == *dead), width = width(name))?;
        }
        writeln!(f, "{:>7}", self.count(|_, _| true))?;
        let all = self.replays.len();
        let already = self.replays.iter().filter(|how| **how == Committed::Already).count();
        writeln!(f)?;
        writeln!(f, "{:<44}{all:>14}", "commits replayed after a restart")?;
        writeln!(f, "{:<44}{already:>14}", "  of which already published")?;
        if !self.servers.is_empty() {
            writeln!(f, "{:<44}{:>14}", "job exits caused by a server kill", self.exits)?;
        }
        Ok(())
    }
}

fn width(name: &str) -> usize {
    name.len().max(7) + 2
}
