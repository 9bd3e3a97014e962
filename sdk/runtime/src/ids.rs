//! Generates transaction ids. Each is a UUIDv7 greater than every id of the client that the coordinator has seen.

use std::time::{SystemTime, UNIX_EPOCH};

use ratified_protocol::{IdError, TxnId};
use uuid::{Builder, Uuid};

/// A UUIDv7 without its version and variant: 48 bits of time, 12 middle bits and 62 low bits, in that order.
const FREE_BITS: u32 = 122;
const LOW_BITS: u32 = 62;
const LOW_MASK: u128 = (1 << LOW_BITS) - 1;
const MIDDLE_MASK: u128 = (1 << 12) - 1;

/// Generates strictly increasing ids for one client, even if the clock goes backwards.
#[derive(Debug)]
pub(crate) struct IdSource {
    floor: Option<TxnId>,
}

impl IdSource {
    /// Returns a source whose ids are greater than all of `floors`.
    pub(crate) fn above(floors: impl IntoIterator<Item = TxnId>) -> Self {
        Self { floor: floors.into_iter().max() }
    }

    /// Returns the next id. Fails only if no greater id exists.
    pub(crate) fn draw(&mut self) -> Result<TxnId, IdError> {
        self.draw_from(fresh(), random_u32())
    }

    fn draw_from(&mut self, fresh: Uuid, step: u32) -> Result<TxnId, IdError> {
        let fresh = TxnId::try_from(fresh)?;
        let drawn = match self.floor {
            // The floor came from a clock that is ahead of this one. Continue above it by a random step.
            Some(floor) if fresh <= floor => stepped(floor, step)?,
            _ => fresh,
        };
        self.floor = Some(drawn);
        Ok(drawn)
    }
}

/// Returns an id with the current time. `Uuid::now_v7` consumes a varying amount of randomness depending on the clock,
/// which a simulation could not reproduce. The caller's floor keeps the ids increasing.
fn fresh() -> Uuid {
    let millis = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
    // Bytes 6 and 8 are skipped, because they hold the version and variant of a UUIDv4.
    let [a, b, c, d, e, f, _, g, _, h, i, j, ..] = Uuid::new_v4().into_bytes();
    let millis = u64::try_from(millis).unwrap_or(u64::MAX);
    Builder::from_unix_timestamp_millis(millis, &[a, b, c, d, e, f, g, h, i, j]).into_uuid()
}

/// Returns a random number from the same source as the ids, so that a simulation can seed both.
pub(crate) fn random_u32() -> u32 {
    Uuid::new_v4().as_fields().0
}

/// Adds `step + 1` to the free bits of `floor`, read as one number, and restores the version and variant bits.
fn stepped(floor: TxnId, step: u32) -> Result<TxnId, IdError> {
    let number = u128::from_be_bytes(*floor.as_bytes());
    let free = (number >> 80) << (12 + LOW_BITS) | ((number >> 64) & MIDDLE_MASK) << LOW_BITS | (number & LOW_MASK);
    let next = free + u128::from(step) + 1;
    if next >> FREE_BITS != 0 {
        return Err(IdError::TxnId);
    }
    let time = (next >> (12 + LOW_BITS)) << 80;
    let middle = ((next >> LOW_BITS) & MIDDLE_MASK) << 64;
    let version_and_variant = 0x7 << 76 | 0b10 << LOW_BITS;
    TxnId::from_bytes((time | version_and_variant | middle | (next & LOW_MASK)).to_be_bytes())
}

/// Returns the host name and the process id, for messages.
pub(crate) fn this_process() -> String {
    format!("{}:{}", rustix::system::uname().nodename().to_string_lossy(), std::process::id())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(text: &str) -> TxnId {
        text.parse().unwrap()
    }

    #[test]
    fn a_fresh_id_above_the_floor_is_used_unchanged() {
        let mut ids = IdSource::above([id("0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f")]);
        let fresh = Uuid::try_parse("0190f2c4-7a62-7000-8000-000000000000").unwrap();
        assert_eq!(ids.draw_from(fresh, 0), Ok(id("0190f2c4-7a62-7000-8000-000000000000")));
    }

    #[test]
    fn a_clock_behind_the_floor_steps_above_the_floor() {
        let behind = Uuid::try_parse("0190f2c4-0000-7000-8000-000000000000").unwrap();
        for (floor, next) in [
            ("0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f", "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e40"),
            ("0190f2c4-7a61-7c3e-bfff-ffffffffffff", "0190f2c4-7a61-7c3f-8000-000000000000"),
            ("0190f2c4-7a61-7fff-bfff-ffffffffffff", "0190f2c4-7a62-7000-8000-000000000000"),
        ] {
            assert_eq!(IdSource::above([id(floor)]).draw_from(behind, 0), Ok(id(next)), "{floor}");
        }
    }

    #[test]
    fn the_floor_is_the_greatest_of_all() {
        let low = id("0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f");
        let high = id("ff90f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f");
        for floors in [[low, high], [high, low]] {
            assert!(IdSource::above(floors).draw().unwrap() > high);
        }
    }

    #[test]
    fn above_the_greatest_id_there_is_nothing() {
        let last = id("ffffffff-ffff-7fff-bfff-ffffffffffff");
        assert_eq!(IdSource::above([last]).draw(), Err(IdError::TxnId));
    }

    proptest! {
        #[test]
        fn ids_only_grow(floor: u128, steps: Vec<u32>) {
            let bytes = ((floor & !(0xf << 76) & !(0b11 << 62)) | 0x7 << 76 | 0b10 << 62).to_be_bytes();
            let mut last = TxnId::from_bytes(bytes).unwrap();
            let mut ids = IdSource::above([last]);
            for step in steps {
                let Ok(next) = ids.draw_from(Uuid::now_v7(), step) else { break };
                prop_assert!(next > last);
                last = next;
            }
        }
    }
}
