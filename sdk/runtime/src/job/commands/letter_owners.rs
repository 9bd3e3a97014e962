//! Separates a job's dead letters from those of other jobs in the same table. No I/O.
//!
//! The job that a letter names decides. Without one, the client of the letter's commit does, as long as the destination
//! lists that commit. Any other letter counts as the job's own.

use std::collections::BTreeMap;

use ratified_protocol::{ClientName, TxnId};

use super::exports::Exported;
use crate::job::{DeadLetter, definition::clients::is_partition_of};

const MAX_SHOWN: usize = 20;

#[derive(Default)]
pub(super) struct Sorted {
    pub(super) own: Vec<DeadLetter>,
    /// The number of letters of each other job.
    others: BTreeMap<String, usize>,
    /// The number of letters in `own` whose job is unknown.
    unknown: usize,
}

impl Sorted {
    /// `names` are the job's present and earlier names, and those of its clients.
    pub(super) fn new(letters: Vec<Exported>, owners: &BTreeMap<TxnId, ClientName>, names: &[ClientName]) -> Self {
        let mut sorted = Self::default();
        for exported in letters {
            let client = exported.commit().and_then(|commit| owners.get(&commit));
            let other = match (exported.job, client) {
                (Some(job), _) if names.iter().any(|name| name.as_str() == job) => None,
                (Some(job), _) => Some(job),
                (None, Some(client)) if names.iter().any(|name| name == client || is_partition_of(name, client)) => {
                    None
                }
                (None, Some(client)) => Some(client.to_string()),
                (None, None) => {
                    sorted.unknown += 1;
                    None
                }
            };
            match other {
                Some(job) => *sorted.others.entry(job).or_default() += 1,
                None => sorted.own.push(exported.letter),
            }
        }
        sorted
    }

    /// For the preview. `None` unless the letters are known to come from a shared table.
    pub(super) fn describe(&self, job: &ClientName) -> Option<String> {
        if self.others.is_empty() {
            return None;
        }
        let total: usize = self.others.values().sum();
        let names: Vec<_> = self.others.keys().take(MAX_SHOWN).map(|name| format!("{name:.200}")).collect();
        let mut text = format!(
            "the letters come from a shared table, and {total} of other jobs are held back ({}). To send one here, set \
             its field \"job\" to \"{job}\"",
            names.join(", ")
        );
        if self.unknown > 0 {
            text += &format!(
                ". {} letters name no job and count as this one's, so remove any of other jobs from the file. Give the \
                 table a text column job for later letters",
                self.unknown
            );
        }
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_field_decides_before_the_commit_and_an_unknown_letter_is_reported() {
        let id = |number: u8| format!("01920000-0000-7000-8000-{number:012x}");
        let rows = [
            (json!("orders  "), 2),
            (json!("old"), 9),
            (json!("orders.eu-1"), 1),
            (json!(null), 1),
            (json!(""), 2),
            (json!(7), 9),
        ];
        let letters = rows.iter().enumerate().map(|(line, (job, commit))| {
            let reason = format!("bad | letter: {}", json!({"id": "1", "commit": id(*commit)}));
            let row = json!({"job": job, "position": line.to_string(), "content": "", "reason": reason});
            Exported::parse(row.to_string().as_bytes()).unwrap()
        });
        let owners = [(1, "orders.topic-3"), (2, "orders.v2")];
        let owners = owners.map(|(commit, client)| (id(commit).parse().unwrap(), client.parse().unwrap()));
        let names = ["orders", "old"].map(|name| name.parse().unwrap());
        let sorted = Sorted::new(letters.collect(), &owners.into(), &names);
        assert_eq!(Vec::from_iter(sorted.own.iter().map(|letter| letter.position.as_str())), ["0", "1", "3", "5"]);
        let text = sorted.describe(&names[0]).unwrap();
        assert!(text.contains("(orders.eu-1, orders.v2)") && text.contains("1 letters name no job"), "{text}");
    }
}
