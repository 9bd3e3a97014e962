//! Jobs that write to a topic and to PostgreSQL under one decision: where they are killed, what is in both places against what
//! must be there, and the table at the end of their drill.

use std::{collections::BTreeMap, fmt, path::PathBuf};

use crate::{KillPoint, Survived, cli::Report};

/// One member has staged, the other has not.
pub const HALF_STAGED: KillPoint = KillPoint::new("half-staged", "prepared in PostgreSQL, not in the topic");
/// One member is visible, the other is not.
pub const HALF_VISIBLE: KillPoint = KillPoint::new("half-visible", "visible in PostgreSQL, not in the topic");
/// Where such a job is killed.
pub const POINTS: [KillPoint; 7] = [
    KillPoint::BEGUN,
    HALF_STAGED,
    KillPoint::PRE_COMMITTED,
    KillPoint::DECIDED,
    HALF_VISIBLE,
    KillPoint::APPLIED,
    KillPoint::ACKED,
];

/// What was found in one place, in all passes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Place {
    pub(crate) found: u64,
    pub(crate) lost: u64,
    pub(crate) doubled: u64,
    pub(crate) phantom: u64,
    /// Passes in which the order was another one.
    disordered: u64,
}

impl Place {
    /// Adds what was found in a pass, both in their order.
    pub fn compare(&mut self, expected: &[String], found: &[String]) {
        self.found += found.len() as u64;
        let mut counts: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        expected.iter().for_each(|sale| counts.entry(sale).or_default().0 += 1);
        found.iter().for_each(|sale| counts.entry(sale).or_default().1 += 1);
        for (expected, found) in counts.into_values() {
            self.lost += expected.saturating_sub(found);
            let more = found.saturating_sub(expected);
            *(if expected == 0 { &mut self.phantom } else { &mut self.doubled }) += more;
        }
        self.disordered += u64::from(expected != found);
    }

    pub(crate) const fn is_exact(&self) -> bool {
        self.lost + self.doubled + self.phantom + self.disordered == 0
    }
}

/// What a drill found.
#[derive(Debug, Clone)]
pub struct PlacesReport {
    /// What the plan was drawn from.
    pub seed: u64,
    /// Where everything of the drill lies.
    pub dir: PathBuf,
    /// The servers that ran, in their versions.
    pub servers: String,
    /// Purchases that one pass reads.
    pub purchases: u64,
    /// What was in the topic.
    pub topic: Place,
    /// What was in the table.
    pub tables: Place,
    /// The kills.
    pub survived: Survived,
}

impl Report for PlacesReport {
    fn is_exact(&self) -> bool {
        self.topic.is_exact() && self.tables.is_exact()
    }
}

impl fmt::Display for PlacesReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (passes, topic, tables) = (self.survived.passes, self.topic, self.tables);
        writeln!(f)?;
        writeln!(f, "{:<34}{:>12}{:>12}{:>12}", "", "read", "topic", "PostgreSQL")?;
        let read = self.purchases * passes;
        writeln!(f, "{:<34}{read:>12}{:>12}{:>12}", format!("in {passes} passes"), topic.found, tables.found)?;
        for (name, topic, tables) in [
            ("lost", topic.lost, tables.lost),
            ("duplicated", topic.doubled, tables.doubled),
            ("never decided", topic.phantom, tables.phantom),
            ("passes out of order", topic.disordered, tables.disordered),
        ] {
            writeln!(f, "{name:<34}{:>12}{topic:>12}{tables:>12}", "")?;
        }
        writeln!(f)?;
        writeln!(f, "{}", self.survived)?;
        writeln!(f, "servers: {}", self.servers)?;
        let verdict = if self.is_exact() { "exactly once in both places" } else { "NOT exactly once" };
        let seconds = self.survived.took.as_secs_f64();
        writeln!(f, "{verdict}; seed {}, {seconds:.1} s, files are in {}", self.seed, self.dir.display())
    }
}
