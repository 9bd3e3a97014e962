//! Derives a schedule of faults from a seed. The schedule is the same on every machine and in every version.

use std::time::Duration;

use super::point::KillPoint;

/// A seeded random number generator (SplitMix64). It is implemented here because a seed's schedule must never change.
#[derive(Debug, Clone)]
pub struct SeededRng(u64);

impl SeededRng {
    /// Creates a generator from a seed.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a number below `bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound.max(1)
    }

    /// Returns an index into a list of this length, or 0 for an empty list.
    pub fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap_or(0)
    }

    /// Returns the items in random order.
    pub fn shuffled<T>(&mut self, mut items: Vec<T>) -> Vec<T> {
        let mut shuffled = Vec::with_capacity(items.len());
        while !items.is_empty() {
            shuffled.push(items.swap_remove(self.index(items.len())));
        }
        shuffled
    }
}

/// When to inject a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Moment {
    /// While the job is held at the `nth` pass of a point from now on.
    At {
        /// The point's name.
        point: String,
        /// At least 1.
        nth: u32,
    },
    /// After a delay, wherever the job is then.
    After {
        /// The point whose next pass starts the delay. Without one, the delay starts at once.
        origin: Option<String>,
        /// The delay.
        delay: Duration,
    },
}

impl Moment {
    /// The point at which the job has to block, and which pass of it.
    pub(crate) fn hold(&self) -> Option<(&str, u32)> {
        match self {
            Self::At { point, nth } => Some((point, *nth)),
            Self::After { origin, .. } => origin.as_deref().map(|point| (point, 1)),
        }
    }
}

/// What happens at a moment. Servers are numbered by the [`Subject`](crate::scenario::Subject).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The job is killed.
    #[default]
    KillJob,
    /// The coordinator is killed and restarted, and the job continues.
    KillCoordinator,
    /// The job is killed while the coordinator is down.
    KillJobAndCoordinator,
    /// A server is killed and restarted, and the job continues.
    KillServer(usize),
    /// The job is killed together with a server.
    KillJobAndServer(usize),
    /// The job is suspended. The caller takes it from the [`Trial`](crate::scenario::Trial), runs a successor, and
    /// resumes it.
    Zombie,
}

impl Fault {
    /// Whether the job's process dies.
    pub fn kills_job(self) -> bool {
        matches!(self, Self::KillJob | Self::KillJobAndCoordinator | Self::KillJobAndServer(_))
    }

    /// An embedded coordinator can only be killed by killing the job.
    #[must_use]
    pub fn with_embedded_coordinator(self) -> Self {
        if matches!(self, Self::KillCoordinator | Self::KillJobAndCoordinator) { Self::KillJob } else { self }
    }
}

/// One fault at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedFault {
    /// The moment.
    pub moment: Moment,
    /// The fault.
    pub fault: Fault,
}

/// The options from which [`plan`] draws.
#[derive(Debug, Clone, Copy)]
pub struct Choices<'a> {
    /// The points at which to kill.
    pub points: &'a [KillPoint],
    /// A fault that is listed twice is drawn twice as often.
    pub faults: &'a [Fault],
    /// The point that starts a random delay. Without one, random kills also hit the job's start and its recovery.
    pub origin: Option<KillPoint>,
    /// The longest random delay.
    pub longest: Duration,
}

/// Returns the schedule of a seed. It consists of shuffled rounds, each with every point once and four random times.
pub fn plan(seed: u64, kills: usize, choices: Choices<'_>) -> Vec<PlannedFault> {
    let mut rng = SeededRng::new(seed);
    let longest_ms = u64::try_from(choices.longest.as_millis()).unwrap_or(u64::MAX);
    let mut schedule = Vec::with_capacity(kills.saturating_add(choices.points.len() + 4));
    while schedule.len() < kills {
        let mut moments: Vec<_> = choices.points.iter().copied().map(Some).collect();
        moments.extend([None; 4]);
        for point in rng.shuffled(moments) {
            let moment = match point {
                Some(point) => {
                    Moment::At { point: point.to_string(), nth: 1 + u32::try_from(rng.below(3)).unwrap_or(0) }
                }
                None => Moment::After {
                    origin: choices.origin.map(|point| point.to_string()),
                    delay: Duration::from_millis(rng.below(longest_ms)),
                },
            };
            let index = rng.index(choices.faults.len());
            let fault = choices.faults.get(index).copied().unwrap_or_default();
            schedule.push(PlannedFault { moment, fault });
        }
    }
    schedule.truncate(kills);
    schedule
}

#[cfg(test)]
mod tests {
    use super::*;

    const POINTS: [KillPoint; 6] = [
        KillPoint::BEGUN,
        KillPoint::PRE_COMMITTED,
        KillPoint::DECIDED,
        KillPoint::new("half", "half of it"),
        KillPoint::APPLIED,
        KillPoint::ACKED,
    ];
    const FAULTS: [Fault; 5] =
        [Fault::KillCoordinator, Fault::KillJobAndCoordinator, Fault::KillJob, Fault::KillJob, Fault::KillServer(0)];

    fn plan(seed: u64, kills: usize) -> Vec<PlannedFault> {
        let longest = Duration::from_millis(150);
        super::plan(seed, kills, Choices { points: &POINTS, faults: &FAULTS, origin: None, longest })
    }

    #[test]
    fn a_seed_gives_one_plan() {
        assert_eq!(plan(7, 50), plan(7, 50));
        assert_ne!(plan(7, 50), plan(8, 50));
        assert_eq!(plan(7, 50)[..12], plan(7, 12)[..]);
        assert_eq!(SeededRng::new(0).below(u64::MAX), 0xe220_a839_7b1d_cdaf, "as published for SplitMix64");
    }

    #[test]
    fn every_ten_kills_hold_each_of_six_points_and_four_random_moments() {
        for seed in 0..20 {
            for ten in plan(seed, 50).chunks(10) {
                let count = |point: KillPoint| {
                    ten.iter().filter(|o| matches!(&o.moment, Moment::At { point: p, .. } if p == point.word)).count()
                };
                assert_eq!(POINTS.map(count), [1; 6]);
                assert_eq!(ten.iter().filter(|o| matches!(o.moment, Moment::After { .. })).count(), 4);
            }
        }
    }

    #[test]
    fn every_fault_is_drawn() {
        for fault in FAULTS {
            assert!(plan(1, 50).iter().any(|planned| planned.fault == fault));
        }
    }
}
