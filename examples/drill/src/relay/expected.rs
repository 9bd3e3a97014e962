//! The output that one pass of a relay must write.

use ratified_crash::RowCounts;

/// A key and a value, or a basket and the rest of its row.
pub type Pair = (String, String);

/// The expected output, in the order of the input.
#[derive(Debug, Default)]
pub struct Expected {
    /// The messages in the topic of sales.
    pub messages: Vec<Pair>,
    /// The rows of the table of sales.
    pub rows: Vec<Pair>,
    /// The content of the dead letters, which have no order.
    pub dead_letters: Vec<String>,
    /// Whether the topics have several partitions. Only the sales of one basket then keep their order.
    pub is_partitioned: bool,
}

impl Expected {
    pub(super) fn purchases(&self) -> u64 {
        (self.rows.len() + self.dead_letters.len()) as u64
    }

    pub(super) fn compare_topic(&self, messages: Vec<Pair>, counts: &mut RowCounts) {
        counts.compare(&self.arrange(self.messages.clone()), &self.arrange(messages));
    }

    pub(super) fn compare_tables(&self, rows: Vec<Pair>, dead_letters: Vec<String>, counts: &mut RowCounts) {
        let both = |rows, mut dead_letters: Vec<String>| {
            dead_letters.sort();
            let mut both = self.arrange(rows);
            both.extend(dead_letters.into_iter().map(|content| ("dead letter".to_owned(), content)));
            both
        };
        counts.compare(&both(self.rows.clone(), self.dead_letters.clone()), &both(rows, dead_letters));
    }

    /// Removes any order that the relay does not guarantee.
    fn arrange(&self, mut sales: Vec<Pair>) -> Vec<Pair> {
        if self.is_partitioned {
            sales.sort_by(|(basket, _), (other, _)| basket.cmp(other));
        }
        sales
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(is_partitioned: bool, found: [(&str, &str); 3]) -> bool {
        let pairs = |sales: [(&str, &str); 3]| sales.map(|(key, value)| (key.to_owned(), value.to_owned())).to_vec();
        let messages = pairs([("a", "1"), ("b", "2"), ("a", "3")]);
        let mut counts = RowCounts::default();
        Expected { messages, is_partitioned, ..Expected::default() }.compare_topic(pairs(found), &mut counts);
        counts.is_exact()
    }

    #[test]
    fn only_baskets_of_a_partitioned_topic_may_overtake_each_other() {
        assert!(is_accepted(false, [("a", "1"), ("b", "2"), ("a", "3")]));
        assert!(!is_accepted(false, [("b", "2"), ("a", "1"), ("a", "3")]));
        assert!(is_accepted(true, [("b", "2"), ("a", "1"), ("a", "3")]));
        assert!(!is_accepted(true, [("a", "3"), ("b", "2"), ("a", "1")]));
    }
}
