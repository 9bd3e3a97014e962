//! What is killed when: drawn from a seed, the same on every machine and in every version.

use std::time::Duration;

use super::point::KillPoint;

/// A small generator (SplitMix64), here because the plan of a seed must never change.
#[derive(Debug, Clone)]
pub struct Draw(u64);

impl Draw {
    /// The draws of this seed.
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// A number below `bound`, which must not be 0 to be of use.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound.max(1)
    }

    /// An index into a list of this length, 0 for an empty one.
    pub fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap_or(0)
    }

    /// The same things in another order.
    pub fn shuffled<T>(&mut self, mut rest: Vec<T>) -> Vec<T> {
        let mut shuffled = Vec::with_capacity(rest.len());
        while !rest.is_empty() {
            shuffled.push(rest.swap_remove(self.index(rest.len())));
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
    /// The job is suspended. The caller takes it from the [`Trial`](crate::scenario::Trial), runs a successor, and resumes it.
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
pub struct Order {
    /// The moment.
    pub moment: Moment,
    /// The fault.
    pub fault: Fault,
}

/// What a plan is drawn from.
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

/// The kills of a seed. Every round of them holds each point once and four random moments, in any order.
pub fn plan(seed: u64, kills: usize, choices: Choices<'_>) -> Vec<Order> {
    let mut draw = Draw::new(seed);
    let longest_ms = u64::try_from(choices.longest.as_millis()).unwrap_or(u64::MAX);
    let mut orders = Vec::with_capacity(kills.saturating_add(choices.points.len() + 4));
    while orders.len() < kills {
        let mut moments: Vec<_> = choices.points.iter().copied().map(Some).collect();
        moments.extend([None; 4]);
        for point in draw.shuffled(moments) {
            let moment = match point {
                Some(point) => {
                    Moment::At { point: point.to_string(), nth: 1 + u32::try_from(draw.below(3)).unwrap_or(0) }
                }
                None => Moment::After {
                    origin: choices.origin.map(|point| point.to_string()),
                    delay: Duration::from_millis(draw.below(longest_ms)),
                },
            };
            let drawn = draw.index(choices.faults.len());
            let fault = choices.faults.get(drawn).copied().unwrap_or_default();
            orders.push(Order { moment, fault });
        }
    }
    orders.truncate(kills);
    orders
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

    fn plan(seed: u64, kills: usize) -> Vec<Order> {
        let longest = Duration::from_millis(150);
        super::plan(seed, kills, Choices { points: &POINTS, faults: &FAULTS, origin: None, longest })
    }

    #[test]
    fn a_seed_gives_one_plan() {
        assert_eq!(plan(7, 50), plan(7, 50));
        assert_ne!(plan(7, 50), plan(8, 50));
        assert_eq!(plan(7, 50)[..12], plan(7, 12)[..]);
        assert_eq!(Draw::new(0).below(u64::MAX), 0xe220_a839_7b1d_cdaf, "as published for SplitMix64");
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
            assert!(plan(1, 50).iter().any(|order| order.fault == fault));
        }
    }
}
