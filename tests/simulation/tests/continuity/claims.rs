//! Rule 1: three copies with a coordinator each race to publish the same input. A copy that stops stepping has crashed.

use stateright::{Checker, Model, Property};

const COPIES: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    PutClaim,
    ListClaims,
    DeleteOthers,
    ListStaged,
    ListRecords,
    Stage,
    CheckClaim,
    Decide,
    PutRecord,
    Publish,
}

use Step::*;

const PROTOCOL: [Step; 10] =
    [PutClaim, ListClaims, DeleteOthers, ListStaged, ListRecords, Stage, CheckClaim, Decide, PutRecord, Publish];

/// Sets of copies are bit masks. Consumers remove the output at once, so only the records show it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    claims: u8,
    staged: u8,
    records: u8,
    decided: u8,
    next: [usize; COPIES],
    listed: [u8; COPIES],
    /// The copies that have taken their claim a second time.
    retried: u8,
}

struct Claims([Step; 10]);

impl Model for Claims {
    type State = World;
    type Action = usize;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, _: &World, actions: &mut Vec<usize>) {
        actions.extend(0..COPIES);
    }

    fn next_state(&self, world: &World, copy: usize) -> Option<World> {
        let (mut world, own, step) = (world.clone(), 1 << copy, *self.0.get(world.next[copy])?);
        let mut withdraws = false;
        world.next[copy] += 1;
        match step {
            PutClaim => world.claims |= own,
            ListClaims => world.listed[copy] = world.claims & !own,
            DeleteOthers => world.claims &= !std::mem::take(&mut world.listed[copy]),
            ListStaged => withdraws = world.staged & !own != 0,
            ListRecords => withdraws = world.records & !own != 0,
            Stage => world.staged |= own,
            CheckClaim if world.claims & own != 0 => {}
            CheckClaim if world.retried & own == 0 => (world.next[copy], world.retried) = (0, world.retried | own),
            CheckClaim => withdraws = true,
            Decide => world.decided |= own,
            PutRecord => world.records |= own,
            Publish => world.staged &= !own,
        }
        if withdraws {
            (world.claims, world.staged, world.next[copy]) = (world.claims & !own, world.staged & !own, self.0.len());
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("one decision", |_, world: &World| world.decided.count_ones() <= 1),
            Property::sometimes("an evicted writer wins", |_, world: &World| world.records & world.retried != 0),
        ]
    }
}

#[test]
fn at_most_one_copy_decides() {
    Claims(PROTOCOL).checker().spawn_bfs().join().assert_properties();
}

#[test]
fn each_order_in_the_protocol_is_needed() {
    for (first, second) in
        [(DeleteOthers, ListRecords), (ListStaged, ListRecords), (Stage, CheckClaim), (PutRecord, Publish)]
    {
        let swapped = PROTOCOL.map(|step| {
            if step == first {
                second
            } else if step == second {
                first
            } else {
                step
            }
        });
        let checked = Claims(swapped).checker().spawn_bfs().join();
        assert!(checked.discovery("one decision").is_some(), "{first:?} may follow {second:?}");
    }
}
