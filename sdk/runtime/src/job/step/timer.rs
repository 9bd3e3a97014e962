//! When the timers of stateful steps fire.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

const MIN_PERIOD: Duration = Duration::from_millis(1);

/// The argument of a [timer](crate::job::Pipeline::stateful_with_timer).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tick {
    /// The wall-clock time of this call.
    pub now: SystemTime,
    /// The input has ended, so the step should emit whatever it holds back.
    pub is_final: bool,
}

/// The period of a timer. It fires at the multiples of this period since the Unix epoch.
#[derive(Debug, Clone, Copy)]
pub(in crate::job) struct Period(Duration);

impl Period {
    pub(super) fn new(period: Duration) -> Self {
        Self(period.max(MIN_PERIOD))
    }

    /// The first time after `last` at which the timer fires. `None` if it never does.
    pub(in crate::job) fn next_after(self, last: SystemTime) -> Option<SystemTime> {
        let period_ms = self.0.as_millis();
        let last_ms = last.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let next_ms = u64::try_from((last_ms / period_ms + 1) * period_ms).ok()?;
        UNIX_EPOCH.checked_add(Duration::from_millis(next_ms))
    }

    pub(super) fn fires(self, last: SystemTime, tick: Tick) -> bool {
        tick.is_final || self.next_after(last).is_some_and(|due| due <= tick.now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_fires_once_per_period_of_the_wall_clock() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let tick = |seconds| Tick { now: at(seconds), is_final: false };
        let minute = Period::new(Duration::from_secs(60));
        assert_eq!([0, 59, 60].map(|last| minute.next_after(at(last))), [60, 60, 120].map(|next| Some(at(next))));
        assert_eq!([59, 60, 600].map(|now| minute.fires(at(30), tick(now))), [false, true, true]);

        let never = Period::new(Duration::MAX);
        assert!(!never.fires(at(30), tick(u64::from(u32::MAX))));
        assert!(never.fires(at(30), Tick { now: at(31), is_final: true }));
        assert!(Period::new(Duration::ZERO).fires(at(30), tick(31)));
    }
}
