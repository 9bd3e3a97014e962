//! The state that all processes of one seed share.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use axum::Router;
use ratified_coordinator::spi::Frontend;
use tokio::{sync::watch, time::timeout};

use super::{
    choices::{self, Choice, Choices},
    database::Database,
    failover::Planned,
    input::{Defect, Defects, Record, TRANSACTION_INPUTS},
    link::{Link, Server},
    losses::Losses,
    model::Model,
    pauses::Pauses,
    race::Race,
    situations::Situation,
};
use crate::{
    defects::SeededDefect,
    faults::bad_records::JobVariant,
    model::{
        entropy::Rng,
        world::{World, WorldState},
    },
};

/// A fault can make a command fail for this long after its end, because a copy that recovers opens the job again.
pub(super) const SETTLE_MS: u64 = 3000;

pub(super) type Sim = Arc<Simulation>;

/// The error describes a broken rule.
pub(super) type Checked<T = ()> = Result<T, String>;

pub(super) struct Simulation {
    pub(super) world: World,
    pub(super) choices: Choices,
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
    pub(super) covered: Choices,
    pub(super) situations: BTreeSet<Situation>,
    pub(super) events: Vec<String>,
    pub(super) processes: u64,
    /// No response is lost or late, and no step fails temporarily.
    pub(super) is_calm: bool,
    pub(super) down_until: BTreeMap<Server, u64>,
    /// When the latest fault has ended, or will end.
    pub(super) disturbed_until: u64,
    /// When a deploy last started a copy beside the others.
    pub(super) deployed_at: Option<u64>,
    pub(super) race: Option<Race>,
    pub(super) failover: Option<Planned>,
    pub(super) losses: Losses,
    pub(super) pauses: Pauses,
    pub(super) is_sink_broken: bool,
    /// How often each blocked record was written, by its id.
    pub(super) blocked_writes: BTreeMap<u64, u32>,
    /// The last failover that lost a write.
    pub(super) lost_writes_at: Option<u64>,
    /// A failover has lost writes that the coordinator knows, or on which a running process has built.
    pub(super) may_have_diverged: bool,
    /// When the operator last repaired that.
    pub(super) repaired_at: Option<u64>,
    /// When each process last sent a request that can change something.
    pub(super) last_writes: BTreeMap<String, u64>,
    /// The process that wrote the last row.
    pub(super) writer: String,
    /// The last position that the job has acknowledged to its source.
    pub(super) acknowledged: u64,
    /// The time of the last `seek` or `reset`, and the furthest position with visible output before one.
    moved_at: u64,
    reached_before_move: u64,
    /// The staged objects whose commit a process has reported as decided.
    pub(super) decided_objects: BTreeSet<String>,
    /// `seek --to start` has dropped the pending commits, or may be doing so.
    pub(super) has_dropped_commits: bool,
    /// The inputs of each commit that a `JobSink` has reported as decided.
    pub(super) decided: Vec<Range<u64>>,
    /// How often the destination was emptied. A `JobSink` then starts over under a new name.
    pub(super) reloads: u64,
}

impl State {
    /// Precedes the model's next pass.
    pub(super) fn note_move(&mut self, now_ms: u64) {
        self.moved_at = now_ms;
        self.reached_before_move = self.reached_before_move.max(self.model.reached(&self.database));
    }

    pub(super) fn empty_destination(&mut self, now_ms: u64) {
        self.note_move(now_ms);
        self.model.start_over(&self.database);
        self.database.truncate();
        self.losses = Losses::default();
        self.decided.clear();
        self.reloads += 1;
    }
}

impl Simulation {
    pub(super) fn new(seed: u64, choices: Choices, is_verbose: bool) -> (Sim, Option<Frontend>) {
        let mut rng = Rng::new(seed);
        let world = WorldState::new(Rng::new(rng.next_u64()), SeededDefect::None, JobVariant::Unsupervised, is_verbose);
        // The network simulation covers the coordinator's own faults.
        world.heal();
        let frontend = choices.contains(&Choice::Coordinator).then(crate::model::coordinator::new_frontend);
        let must_occur = |choice: &Choice| choices::EVENTS.contains(choice) || *choice == Choice::ExceededBudget;
        let state = State {
            model: Model::new(choices.clone(), defects(&choices, rng.next_u64())),
            covered: choices.iter().copied().filter(|choice| !must_occur(choice)).collect(),
            ..State::default()
        };
        let sim = Self {
            world,
            choices,
            coordinator: frontend.as_ref().map(Frontend::router),
            max_latency_ms: rng.pick(&[1, 4, 16]),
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

    pub(super) fn is_staged(&self) -> bool {
        self.has(Choice::Staged) || self.has(Choice::Consuming)
    }

    pub(super) fn is_stream(&self) -> bool {
        self.has(Choice::Stream) || choices::STREAM_OPTIONS.iter().any(|option| self.has(*option))
    }

    /// Whether the job ends with its input.
    pub(super) fn is_finite(&self) -> bool {
        self.has(Choice::InputEnds) || self.has(Choice::UntilEnd)
    }

    /// Whether `pause` works, and other commands take the job from its running copies.
    pub(super) fn yields_to_commands(&self) -> bool {
        let can_wait = self.has(Choice::Standbys) || self.has(Choice::Parks);
        can_wait && !self.has(Choice::Channel) && !self.has(Choice::OwnLoop)
    }

    /// Notes a fault that lasts this long from now.
    pub(super) fn disturb(&self, duration_ms: u64) {
        let mut state = self.state();
        state.disturbed_until = state.disturbed_until.max(self.world.now_ms() + duration_ms);
    }

    pub(super) fn note_repair(&self) {
        let mut state = self.state();
        if std::mem::take(&mut state.may_have_diverged) {
            state.repaired_at = Some(self.world.now_ms());
        }
    }

    pub(super) fn produce(&self, count: u64) {
        self.input.send_modify(|input| input.count += count);
    }

    /// `skip` reads up to a boundary, and no transaction of a source lasts forever.
    pub(super) fn end_source_transaction(&self) {
        self.input.send_modify(|input| input.count = input.count.next_multiple_of(TRANSACTION_INPUTS));
    }

    pub(super) fn defect(&self, record: Record) -> Option<Defect> {
        self.state().model.defects.of(record)
    }

    pub(super) fn log(&self, event: impl AsRef<str>) {
        self.world.trace(&event);
        self.state().events.push(format!("{:>6} {}", self.world.now_ms(), event.as_ref()));
    }

    pub(super) fn reach(&self, situation: Situation) {
        self.state().situations.insert(situation);
    }

    pub(super) fn one_in(&self, sides: u64) -> bool {
        self.world.random_below(sides) == 0
    }

    pub(super) fn pick<T: Copy>(&self, values: &[T]) -> T {
        values[self.world.random_below(values.len() as u64) as usize]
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

    /// Waits until the frozen copies have woken, and all have recovered.
    pub(super) async fn settle(&self) {
        let settled_at = self.state().disturbed_until + SETTLE_MS;
        sleep_ms(settled_at.saturating_sub(self.world.now_ms())).await;
    }

    pub(super) fn max_commit_delay_ms(&self) -> u64 {
        30 * self.max_latency_ms
    }

    /// Returns between a request and its response, unless the job is idle. A random time would rarely fall within a
    /// commit.
    pub(super) async fn after_requests(&self, max_count: u64) {
        let due = *self.requests.borrow() + 1 + self.world.random_below(max_count);
        let _ = timeout(Duration::from_secs(1), self.requests.subscribe().wait_for(|count| *count >= due)).await;
    }

    /// A source may discard input that is acknowledged, so its output must be visible.
    pub(super) fn acknowledge(&self, position: u64, link: &Link) {
        let was_delayed = link.life().met_fault;
        let mut state = self.state();
        if let Err(why) = state.model.check_reached(&state.database, position) {
            // A copy that wakes after a `seek` or a `reset` acknowledges what it has published before.
            if was_delayed && link.started_ms <= state.moved_at && position <= state.reached_before_move {
                return;
            }
            if state.lost_writes_at < Some(link.started_ms) {
                self.world.record_violation(format!("position {position} is acknowledged, but {why}"));
            }
        }
        state.acknowledged = state.acknowledged.max(position);
    }
}

fn defects(choices: &Choices, seed: u64) -> Defects {
    let has = |choice| choices.contains(&choice);
    // A job that stops at each bad record would do little else.
    let spacing = if has(Choice::NoDeadLetters) || has(Choice::Boundaries) { 6 } else { 1 };
    if has(Choice::LateSlowRejections) {
        let kinds = vec![Defect::Write, Defect::Write, Defect::Write, Defect::Flush];
        return Defects { seed, kinds, one_in: 6 * spacing, ids: 20..u64::MAX };
    }
    if has(Choice::ExceededBudget) {
        // The sink rejects only some inputs of a `flat_map`.
        let is_of_sink = has(Choice::NoSteps) || (!has(Choice::FlatMap) && seed.is_multiple_of(2));
        let kinds = vec![if is_of_sink { Defect::Write } else { Defect::Parse }];
        return Defects { seed, kinds, one_in: 1, ids: 6..22 };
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
    Defects { seed, kinds, one_in: 10 * spacing, ids: 0..u64::MAX }
}

pub(super) async fn sleep_ms(milliseconds: u64) {
    tokio::time::sleep(Duration::from_millis(milliseconds)).await;
}
