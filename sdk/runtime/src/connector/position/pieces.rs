//! Checks that a large value deserializes, without building a second copy of it. `write.rs` divides its large
//! collections into *runs* of whole elements, and the value is deserialized once per run, without the other runs.

use std::{ops::Range, panic::catch_unwind};

use serde::{Serialize, de::DeserializeOwned};

use super::{decode_value, write};
use crate::connector::cpu;

/// A value of up to this size is deserialized whole.
const MAX_WHOLE_BYTES: usize = if cfg!(test) { 256 } else { 4 << 20 };

/// A value that was encoded at the end of a buffer, from `start` on.
pub(crate) struct Appended<'a> {
    buffer: &'a [u8],
    start: usize,
    runs: Vec<Range<usize>>,
}

impl<'a> Appended<'a> {
    pub(crate) fn to(buffer: &'a mut Vec<u8>, value: &impl Serialize) -> Result<Self, String> {
        let start = buffer.len();
        let runs = write::append(buffer, value).map_err(|error| error.to_string())?;
        Ok(Self { buffer, start, runs })
    }

    pub(crate) fn bytes(&self) -> &'a [u8] {
        self.buffer.get(self.start..).unwrap_or_default()
    }

    /// Deserializes every element once. A type that needs its collections complete is then deserialized whole.
    pub(crate) fn check<T: DeserializeOwned>(&self) -> Result<(), String> {
        let is_readable =
            |run: usize| catch_unwind(|| decode_value::<T>(&self.with_only_run(run)).is_ok()).unwrap_or(false);
        let is_large = self.bytes().len() > MAX_WHOLE_BYTES && !self.runs.is_empty();
        if is_large && is_readable(0) && !cpu::map((1..self.runs.len()).collect(), is_readable).contains(&false) {
            return Ok(());
        }
        decode_value::<T>(self.bytes()).map(drop)
    }

    fn with_only_run(&self, kept_run: usize) -> Vec<u8> {
        let mut piece = Vec::new();
        let mut next = self.start;
        for (_, run) in self.runs.iter().enumerate().filter(|(index, _)| *index != kept_run) {
            piece.extend_from_slice(self.buffer.get(next..run.start).unwrap_or_default());
            next = run.end;
        }
        piece.extend_from_slice(self.buffer.get(next..).unwrap_or_default());
        piece
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::*;

    #[derive(Serialize, Deserialize, Default)]
    struct Visits {
        total: u32,
        by_day: BTreeMap<u32, Vec<u32>>,
        ids: Vec<u32>,
    }

    /// Reads only numbers below 1,000.
    #[derive(Serialize, Deserialize)]
    #[serde(try_from = "u32")]
    struct Small(u32);

    impl TryFrom<u32> for Small {
        type Error = &'static str;

        fn try_from(number: u32) -> Result<Self, Self::Error> {
            if number < 1000 { Ok(Self(number)) } else { Err("too large") }
        }
    }

    #[test]
    fn the_pieces_hold_every_element_once() {
        let by_day = (0..40).map(|day| (day, (0..day * 3).collect())).collect();
        let visits = Visits { total: 7, by_day, ids: (0..500).collect() };
        let mut buffer = b"header".to_vec();
        let appended = Appended::to(&mut buffer, &visits).unwrap();
        let mut joined = Visits::default();
        for run in 0..appended.runs.len() {
            let piece: Visits = decode_value(&appended.with_only_run(run)).unwrap();
            assert!(piece.total == 7 && piece.ids.len() <= 32);
            joined.ids.extend(piece.ids);
            piece.by_day.into_iter().for_each(|(day, ids)| assert!(joined.by_day.insert(day, ids).is_none()));
        }
        assert_eq!((joined.by_day, joined.ids), (visits.by_day, visits.ids));
    }

    #[test]
    fn one_unreadable_element_is_found_wherever_it_is() {
        for bad in 0..=300 {
            let numbers: Vec<_> = (0..300).map(|index| Small(if index == bad { 1000 } else { index })).collect();
            let checked = Appended::to(&mut Vec::new(), &numbers).unwrap().check::<Vec<Small>>();
            assert_eq!(checked.is_ok(), bad == 300, "{bad}");
        }
    }

    #[test]
    fn a_type_that_needs_all_its_elements_passes() {
        let mut buffer = Vec::new();
        let appended = Appended::to(&mut buffer, &vec![u64::MAX; 32]).unwrap();
        assert!(decode_value::<[u64; 32]>(&appended.with_only_run(0)).is_err());
        assert_eq!(appended.check::<[u64; 32]>(), Ok(()));
    }
}
