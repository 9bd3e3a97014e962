//! The *stride* is the number of inputs that a pass sends in one call. It adapts, so that each rejection costs few
//! calls and little repeated work.

#[derive(Debug)]
pub(super) struct Stride {
    limit: usize,
    /// This many of the next inputs are believed to include a bad one.
    suspects: usize,
    /// Inputs accepted since the last bad one.
    gap: usize,
}

impl Stride {
    pub(super) fn new() -> Self {
        Self { limit: usize::MAX, suspects: 0, gap: 0 }
    }

    pub(super) fn limit(&self) -> usize {
        self.limit.max(1)
    }

    pub(super) fn accepted(&mut self, count: usize) {
        self.gap += count;
        self.suspects = self.suspects.saturating_sub(count);
        self.limit = if self.suspects > 0 { self.suspects / 2 } else { self.limit.max(self.gap) };
    }

    /// `count` inputs failed together; `suspect` is the offset of the one that the sink named.
    pub(super) fn rejected(&mut self, count: usize, suspect: Option<usize>) {
        (self.suspects, self.limit) = match suspect {
            _ if count == 1 => (0, std::mem::take(&mut self.gap)),
            Some(offset) => (offset + 1, offset),
            None => (count, count / 2),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Calls needed for 10,000 inputs of which every thousandth is bad.
    fn calls(names_the_record: bool) -> usize {
        let mut stride = Stride::new();
        let mut next = 0;
        let mut calls = 0;
        while next < 10_000 {
            let count = stride.limit().min(512).min(10_000 - next);
            let bad = (next..next + count).position(|input| input % 1000 == 500);
            match bad {
                None => stride.accepted(count),
                Some(_) => stride.rejected(count, bad.filter(|_| names_the_record)),
            }
            next += if bad.is_none() || count == 1 { count } else { 0 };
            calls += 1;
        }
        calls
    }

    #[test]
    fn a_named_record_takes_four_calls_and_an_unnamed_one_a_bisection() {
        assert!(calls(true) <= 41, "{}", calls(true));
        assert!(calls(false) <= 121, "{}", calls(false));
    }
}
