use std::collections::{BTreeMap, BTreeSet};

use super::*;

const fn head(epoch: u64, number: u64, token: u64) -> Head {
    Head { epoch, number, token }
}

#[test]
fn a_running_job_and_a_command_never_replace_a_later_owner() {
    let heads = Heads::new([head(3, 7, 1), head(4, 0, 2)]);
    assert_eq!(heads.request(1, Condition::Always, None), Ok(head(5, 0, 1)));
    assert_eq!(heads.request(1, Condition::Owning(Epoch::new(3)), None), Err(Obstacle::Successor));
    assert_eq!(heads.request(2, Condition::Owning(Epoch::new(4)), None), Ok(head(5, 0, 2)));
    let previewed = |epoch| Condition::Unchanged { epoch: Some(Epoch::new(epoch)), last: None };
    assert_eq!(heads.request(9, previewed(3), None), Err(Obstacle::Successor));
    assert_eq!(heads.request(9, previewed(4), None), Ok(head(5, 0, 9)));
}

#[test]
fn a_running_job_notices_that_its_records_are_gone() {
    let restored = Heads::new([head(2, 5, 8)]);
    assert_eq!(restored.request(1, Condition::Owning(Epoch::new(3)), None), Err(Obstacle::Restored));
    assert!(!restored.decide(head(3, 6, 1)));
}

#[test]
fn only_the_second_winner_of_an_epoch_decides_after_a_failover() {
    let replica = head(2, 5, 8);
    let second = Heads::new([replica]).request(9, Condition::Always, None).unwrap();
    // Process 1 had won epoch 3 before the failover.
    let heads = Heads::new([replica, second, head(3, 5, 9), head(3, 7, 1)]);
    assert!(heads.decide(head(3, 5, 9)) && !heads.decide(head(3, 7, 1)));
}

#[test]
fn an_imported_job_continues_above_its_earlier_epochs() {
    assert_eq!(Heads::default().request(1, Condition::Always, Some(Epoch::new(40))), Ok(head(41, 0, 1)));
}

#[test]
fn jobs_differ_only_if_they_share_no_target() {
    let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
    assert!(are_disjoint(&names(&["a"]), &names(&["b"])));
    assert!(!are_disjoint(&names(&["a", "b"]), &names(&["b", "c"])));
    assert!(!are_disjoint(&[], &names(&["b"])));
}

/// One access to the store per step.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    List,
    Request(Head),
    Grant(Head),
    Adopt(Head),
    Write(Head, Vec<u64>),
    Decide(Head, Vec<u64>),
    Delete(Head, Vec<u64>, Vec<Head>),
    Ended,
}

/// A head's value is the list of the processes that made each commit so far.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    store: BTreeMap<Head, Vec<u64>>,
    steps: Vec<Step>,
    decided: BTreeSet<Vec<u64>>,
}

impl World {
    fn advance(mut self, process: usize) -> Self {
        let token = process as u64;
        let heads = Heads::new(self.store.keys().copied());
        self.steps[process] = match self.steps[process].clone() {
            Step::List => Step::Request(heads.request(token, Condition::Always, None).unwrap()),
            Step::Request(request) => {
                self.store.insert(request, Vec::new());
                Step::Grant(request)
            }
            Step::Grant(request) if heads.grant(request) => Step::Adopt(request),
            Step::Adopt(request) => {
                let commits = heads.written().next().map(|(newest, _)| self.store[&newest].clone()).unwrap_or_default();
                Step::Write(Head { number: commits.len() as u64 + 1, ..request }, commits)
            }
            Step::Write(head, commits) => {
                self.store.insert(head, commits.clone());
                Step::Decide(head, commits)
            }
            Step::Decide(head, commits) if heads.decide(head) => {
                self.decided.insert(commits.clone());
                Step::Delete(head, commits, self.store.keys().copied().filter(|other| *other < head).collect())
            }
            Step::Delete(head, mut commits, earlier) => {
                self.store.retain(|other, _| !earlier.contains(other));
                if commits.contains(&token) {
                    Step::Ended
                } else {
                    commits.push(token);
                    Step::Write(Head { number: head.number + 1, ..head }, commits)
                }
            }
            _ => Step::Ended,
        };
        self
    }
}

#[test]
fn decided_commits_form_one_history_in_every_interleaving_of_three_copies() {
    let start = World { store: BTreeMap::new(), steps: vec![Step::List; 3], decided: BTreeSet::new() };
    let mut seen = BTreeSet::new();
    let mut queue = vec![start];
    let mut longest = 0;
    while let Some(world) = queue.pop() {
        let history = world.decided.iter().max_by_key(|commits| commits.len()).cloned().unwrap_or_default();
        assert!(world.decided.iter().all(|commits| history.starts_with(commits)), "{world:?}");
        let next_owner = Heads::new(world.store.keys().copied()).written().next();
        let adopted = next_owner.map(|(newest, _)| world.store[&newest].clone()).unwrap_or_default();
        assert!(adopted.starts_with(&history), "{world:?}");
        longest = longest.max(history.len());
        let successors = (0..3).map(|process| world.clone().advance(process));
        queue.extend(successors.filter(|world| seen.insert(world.clone())));
    }
    assert_eq!(longest, 3);
}
