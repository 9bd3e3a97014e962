//! The state that all processes of one seed share.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use axum::Router;
use ratified_coordinator::Frontend;
use tokio::{sync::watch, time::timeout};

use super::{
    choices::{self, Choice},
    database::Database,
    input::{Defect, Defects, Record},
    link::Server,
    model::Model,
};
use crate::{
    entropy::Dice,
    letters::Variant,
    mistake::Mistake,
    world::{Shared, World},
};

pub(super) type Sim = Arc<Simulation>;

/// The error describes a broken rule.
pub(super) type Checked<T = ()> = Result<T, String>;

pub(super) struct Simulation {
    pub(super) world: World,
    pub(super) choices: BTreeSet<Choice>,
    pub(super) coordinator: Option<Router>,
    pub(super) max_latency_ms: u64,
    pub(super) input: watch::Sender<Input>,
    /// Counts the requests that the database and the coordinator have handled.
    pub(super) requests: watch::Sender<u64>,
    state: Mutex<State>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Input {
    pub(super) count: u64,
    pub(super) has_ended: bool,
}

/// Times are in simulated milliseconds.
#[derive(Default)]
pub(super) struct State {
    pub(super) database: Database,
    pub(super) model: Model,
    pub(super) covered: BTreeSet<Choice>,
    pub(super) events: Vec<String>,
    pub(super) processes: u64,
    /// No response is lost or late, and no step fails temporarily.
    pub(super) is_calm: bool,
    pub(super) down_until: BTreeMap<Server, u64>,
    pub(super) is_sink_broken: bool,
    /// How often each blocked record was written, by its id.
    pub(super) blocked_writes: BTreeMap<u64, u32>,
    /// The last failover that lost a write.
    pub(super) lost_writes_at: Option<u64>,
    /// A failover has lost writes that the coordinator knows, or on which a running process has built.
    pub(super) may_have_diverged: bool,
    /// When each process last sent a request that can change something.
    pub(super) last_writes: BTreeMap<String, u64>,
    /// The process that wrote the last row.
    pub(super) writer: String,
    /// The last position that the job has acknowledged to its source.
    pub(super) acknowledged: u64,
}

impl State {
    pub(super) fn empty_destination(&mut self) {
        self.model.start_over(&self.database);
        self.database.truncate();
    }
}

impl Simulation {
    pub(super) fn new(seed: u64, is_verbose: bool) -> (Sim, Option<Frontend>) {
        let (choices, mut dice) = choices::draw(seed);
        let world = Shared::new(Dice::new(dice.draw()), Mistake::None, Variant::Unsupervised, is_verbose);
        // The network simulation covers the coordinator's own faults.
        world.heal();
        let frontend = choices.contains(&Choice::Coordinator).then(crate::coordinator::frontend);
        let state = State {
            model: Model::new(choices.clone(), defects(&choices, dice.draw())),
            covered: choices.iter().copied().filter(|choice| !choices::EVENTS.contains(choice)).collect(),
            ..State::default()
        };
        let sim = Self {
            world,
            choices,
            coordinator: frontend.as_ref().map(Frontend::router),
            max_latency_ms: dice.pick(&[1, 4, 16]),
            input: watch::Sender::default(),
            requests: watch::Sender::default(),
            state: Mutex::new(state),
        };
        sim.log(format!("choices: {:?}", sim.choices));
        (Arc::new(sim), frontend)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic")
    }

    pub(super) fn has(&self, choice: Choice) -> bool {
        self.choices.contains(&choice)
    }

    pub(super) fn defect(&self, record: Record) -> Option<Defect> {
        self.state().model.defects.of(record)
    }

    pub(super) fn log(&self, event: impl AsRef<str>) {
        self.world.note(&event);
        self.state().events.push(format!("{:>6} {}", self.world.now_ms(), event.as_ref()));
    }

    pub(super) fn one_in(&self, sides: u64) -> bool {
        self.world.roll(sides) == 0
    }

    pub(super) fn pick<T: Copy>(&self, values: &[T]) -> T {
        values[self.world.roll(values.len() as u64) as usize]
    }

    /// Whether a fault of this kind occurs now.
    pub(super) fn strikes(&self, fault: Choice, one_in: u64) -> bool {
        let strikes = self.has(fault) && !self.state().is_calm && self.one_in(one_in);
        if strikes {
            self.state().covered.insert(fault);
        }
        strikes
    }

    pub(super) fn is_down(&self, server: Server) -> bool {
        self.state().down_until.get(&server).is_some_and(|until| *until > self.world.now_ms())
    }

    /// Ends all faults, and waits for the commits that are late. Returns whether it was calm before.
    pub(super) async fn calm_down(&self) -> bool {
        self.state().down_until.clear();
        let was_calm = std::mem::replace(&mut self.state().is_calm, true);
        sleep_ms(self.max_commit_delay_ms()).await;
        was_calm
    }

    pub(super) fn max_commit_delay_ms(&self) -> u64 {
        30 * self.max_latency_ms
    }

    /// Returns between a request and its response, unless the job is idle. A random time would rarely fall within a commit.
    pub(super) async fn after_requests(&self, max_count: u64) {
        let due = *self.requests.borrow() + 1 + self.world.roll(max_count);
        let _ = timeout(Duration::from_secs(1), self.requests.subscribe().wait_for(|count| *count >= due)).await;
    }

    /// A source may discard input that is acknowledged, so its output must be visible.
    pub(super) fn acknowledge(&self, position: u64, process_start_ms: u64) {
        let mut state = self.state();
        state.acknowledged = state.acknowledged.max(position);
        if state.lost_writes_at >= Some(process_start_ms) {
            return;
        }
        if let Err(why) = state.model.check_reached(&state.database, position) {
            self.world.violate(format!("position {position} is acknowledged, but {why}"));
        }
    }
}

fn defects(choices: &BTreeSet<Choice>, seed: u64) -> Defects {
    let has = |choice| choices.contains(&choice);
    // A job that stops at each bad record would do little else.
    let spacing = if has(Choice::NoDeadLetters) || has(Choice::Boundaries) { 6 } else { 1 };
    if has(Choice::LateSlowRejections) {
        let kinds = vec![Defect::Write, Defect::Write, Defect::Write, Defect::Flush];
        return Defects { seed, kinds, one_in: 6 * spacing, first_id: 20 };
    }
    if !has(Choice::RareRejections) {
        return Defects::default();
    }
    let mut kinds = vec![Defect::Write, Defect::Write, Defect::Flush];
    if !has(Choice::NoSteps) {
        kinds.push(Defect::Parse);
    }
    // The letter of a later step needs the input a second time.
    let can_repeat = !has(Choice::Boundaries) || has(Choice::RecordCopies);
    if (has(Choice::Flaky) || has(Choice::StatefulThenFlaky)) && can_repeat {
        kinds.push(Defect::Step);
    }
    Defects { seed, kinds, one_in: 10 * spacing, first_id: 0 }
}

pub(super) async fn sleep_ms(milliseconds: u64) {
    tokio::time::sleep(Duration::from_millis(milliseconds)).await;
}
