//! The number of outputs of each input.

/// Run-length encoded as (outputs per input, inputs), so a one-to-one transform needs one entry.
#[derive(Debug, Default)]
pub(in crate::job) struct Counts(Vec<(usize, usize)>);

impl Counts {
    /// Appends `inputs` inputs with `each` outputs each.
    #[inline]
    pub(in crate::job) fn push(&mut self, each: usize, inputs: usize) {
        match self.0.last_mut() {
            Some((last, run)) if *last == each => *run += inputs,
            _ if inputs == 0 => {}
            _ => self.0.push((each, inputs)),
        }
    }

    pub(in crate::job) fn append(&mut self, other: &Self) {
        other.0.iter().for_each(|&(each, inputs)| self.push(each, inputs));
    }

    pub(in crate::job) fn iter(&self) -> impl Iterator<Item = usize> {
        self.0.iter().flat_map(|&(each, inputs)| std::iter::repeat_n(each, inputs))
    }

    pub(in crate::job) fn inputs(&self) -> usize {
        self.0.iter().map(|(_, inputs)| inputs).sum()
    }

    /// For each input, where its outputs end.
    pub(in crate::job) fn ends(&self) -> Vec<usize> {
        let add = |end: &mut usize, count| {
            *end += count;
            Some(*end)
        };
        self.iter().scan(0, add).collect()
    }

    /// The counts of two steps in a row. `next` has one count for each output of `self`.
    pub(super) fn then(self, next: Self) -> Self {
        match (self.0.as_slice(), next.0.as_slice()) {
            ([(1, _)], _) => next,
            (_, [(1, _)]) => self,
            _ => {
                let mut combined = Self::default();
                let mut next = next.iter();
                self.iter().for_each(|count| combined.push(next.by_ref().take(count).sum(), 1));
                combined
            }
        }
    }
}
