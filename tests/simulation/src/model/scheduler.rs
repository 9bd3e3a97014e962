//! Simulated time, and a single-threaded executor for the actors' async code.
//!
//! A task is a future, and a process is a group of tasks. Everything that a task waits for is an event in one queue,
//! ordered by time. Killing a process drops its futures, so every `await` in an actor is a possible crash point.

use std::{
    collections::BTreeMap,
    future::Future,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker},
};

use ratified_core::{MachineResponse, Request};

use super::{rng::Rng, world::World};

/// Identifies a process: a group of tasks that are killed or frozen together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessId(pub u64);

/// Identifies a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskId(u64);

/// Matches a reply to its request. Each retry has a new id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// A request in transit to the coordinator.
#[derive(Debug, Clone)]
pub struct Envelope {
    /// The call that receives the reply.
    pub call_id: CallId,
    /// The request.
    pub request: Request,
}

/// A response in transit to an actor.
#[derive(Debug, Clone)]
pub struct Reply {
    /// How often a coordinator has started on this store, as in the `Ratified-Store` header. A decrease would reveal a
    /// rolled-back store. It is 0 if the coordinator rejected the request because it is starting, stopping or failing.
    pub load_count: u64,
    /// The response.
    pub response: MachineResponse,
}

/// An entry of the event queue.
#[derive(Debug)]
pub enum Event {
    /// A task's timer expires. The number is the task's poll count when it set the timer.
    Timer(TaskId, u64),
    /// A task is polled.
    Wake(TaskId),
    /// A request reaches the coordinator.
    RequestArrives(Envelope),
    /// A reply reaches its caller.
    ReplyArrives(CallId, Reply),
    /// The coordinator's writer loop runs once, unless a turn with a higher number has replaced this one.
    WriterTurn(u64),
    /// The coordinator's disk sync with this number finishes.
    SyncEnded(u64),
    /// The coordinator starts, unless it is running.
    StartCoordinator,
    /// A random process fault or clock fault occurs.
    InjectFault,
    /// All faults stop for the rest of the run.
    Heal,
}

type TaskFuture = Pin<Box<dyn Future<Output = ()>>>;

struct Task {
    process: ProcessId,
    /// How often the task was polled. Each poll invalidates the timers that the task set before it.
    poll_count: u64,
    /// `None` while the task is being polled.
    future: Option<TaskFuture>,
}

/// A call whose task waits for the reply.
struct PendingCall {
    task: TaskId,
    process: ProcessId,
    /// `None` until the reply arrives.
    reply: Option<Reply>,
}

#[derive(Debug, Clone, Copy)]
struct Process {
    frozen_until: u64,
}

/// The event queue, and the processes, tasks and calls that wait for its events.
pub struct Scheduler {
    now: u64,
    /// Counts the scheduled events, so that events with the same time run in the order of scheduling.
    sequence: u64,
    /// The events by time and sequence number.
    queue: BTreeMap<(u64, u64), Event>,
    last_id: u64,
    /// The processes that have not been killed.
    processes: BTreeMap<ProcessId, Process>,
    tasks: BTreeMap<TaskId, Task>,
    pending_calls: BTreeMap<CallId, PendingCall>,
    /// The task that is being polled, and its process.
    current: Option<(TaskId, ProcessId)>,
    /// The run's only source of randomness.
    pub rng: Rng,
}

impl std::fmt::Debug for Scheduler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scheduler").field("now", &self.now).field("queued", &self.queue.len()).finish_non_exhaustive()
    }
}

impl Scheduler {
    /// Creates a scheduler at time 0, with no events.
    pub fn new(rng: Rng) -> Self {
        Self {
            now: 0,
            sequence: 0,
            queue: BTreeMap::new(),
            last_id: 1,
            processes: BTreeMap::new(),
            tasks: BTreeMap::new(),
            pending_calls: BTreeMap::new(),
            current: None,
            rng,
        }
    }

    /// Returns the simulated milliseconds since the run began.
    pub fn now(&self) -> u64 {
        self.now
    }

    /// Schedules an event for `time`, or for the current time if `time` has passed.
    pub fn schedule_at(&mut self, time: u64, event: Event) {
        self.sequence += 1;
        self.queue.insert((time.max(self.now), self.sequence), event);
    }

    /// Schedules an event after a delay.
    pub fn schedule_after(&mut self, millis: u64, event: Event) {
        self.schedule_at(self.now + millis, event);
    }

    /// Removes the earliest event, and advances the clock to its time.
    pub fn pop_event(&mut self) -> Option<Event> {
        let ((time, _), event) = self.queue.pop_first()?;
        self.now = time;
        Some(event)
    }

    /// Returns a number that is unique within this run.
    pub fn next_unique_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Returns whether the process has not been killed.
    pub fn is_alive(&self, process: ProcessId) -> bool {
        self.processes.contains_key(&process)
    }

    /// Removes a process with its tasks and calls. Returns the tasks' futures for the caller to drop.
    fn remove_process(&mut self, process: ProcessId) -> Vec<TaskFuture> {
        self.processes.remove(&process);
        self.pending_calls.retain(|_, call| call.process != process);
        let task_ids: Vec<_> =
            self.tasks.iter().filter(|(_, task)| task.process == process).map(|(id, _)| *id).collect();
        task_ids.into_iter().filter_map(|id| self.tasks.remove(&id)?.future).collect()
    }

    /// Suspends a process for a while, like SIGSTOP. Its timers and replies wait until it resumes.
    pub fn freeze(&mut self, process: ProcessId, millis: u64) {
        let until = self.now + millis;
        if let Some(process) = self.processes.get_mut(&process) {
            process.frozen_until = process.frozen_until.max(until);
        }
    }

    /// Returns when the process resumes, or `None` if it is not frozen.
    fn frozen_until(&self, process: ProcessId) -> Option<u64> {
        self.processes.get(&process).map(|process| process.frozen_until).filter(|until| *until > self.now)
    }
}

impl World {
    /// Creates a process without tasks. Fault injection does not pick it.
    pub fn new_process(&self) -> ProcessId {
        let mut scheduler = self.scheduler.borrow_mut();
        let id = ProcessId(scheduler.next_unique_id());
        scheduler.processes.insert(id, Process { frozen_until: 0 });
        id
    }

    /// Creates a process without tasks, which fault injection may kill or freeze.
    pub fn new_killable_process(&self) -> ProcessId {
        let id = self.new_process();
        self.killable.borrow_mut().insert(id);
        id
    }

    /// Starts a task in a process. A later event polls it for the first time.
    pub fn spawn(self: &Rc<Self>, process: ProcessId, future: impl Future<Output = ()> + 'static) -> TaskId {
        let mut scheduler = self.scheduler.borrow_mut();
        let id = TaskId(scheduler.next_unique_id());
        scheduler.tasks.insert(id, Task { process, poll_count: 0, future: Some(Box::pin(future)) });
        scheduler.schedule_after(0, Event::Wake(id));
        id
    }

    /// Returns the process of the calling task.
    ///
    /// # Panics
    /// Panics if called outside a task.
    pub fn current_process(&self) -> ProcessId {
        let (_, process) = self.scheduler.borrow().current.unwrap();
        process
    }

    /// Returns the calling task.
    ///
    /// # Panics
    /// Panics if called outside a task.
    pub fn current_task(&self) -> TaskId {
        let (task, _) = self.scheduler.borrow().current.unwrap();
        task
    }

    /// Kills a process. Each of its tasks ends at its current `await`.
    pub fn kill(&self, process: ProcessId) {
        let futures = self.scheduler.borrow_mut().remove_process(process);
        // A future's destructor may use the scheduler, so the borrow must end first.
        drop(futures);
    }

    /// Runs a task until its next wait. If its process is frozen, the task runs when the process resumes.
    pub fn poll_task(&self, id: TaskId) {
        // The future is taken out of the scheduler, because it borrows the scheduler while it runs.
        let mut future = {
            let mut scheduler = self.scheduler.borrow_mut();
            let Some(process) = scheduler.tasks.get(&id).map(|task| task.process) else { return };
            if let Some(until) = scheduler.frozen_until(process) {
                scheduler.schedule_at(until, Event::Wake(id));
                return;
            }
            let Some(task) = scheduler.tasks.get_mut(&id) else { return };
            task.poll_count += 1;
            let Some(future) = task.future.take() else { return };
            scheduler.current = Some((id, process));
            future
        };
        // Events wake the tasks, so no waker is needed.
        let polled = future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let mut scheduler = self.scheduler.borrow_mut();
        scheduler.current = None;
        match polled {
            Poll::Pending => {
                // The task is missing if its process was killed during the poll.
                if let Some(task) = scheduler.tasks.get_mut(&id) {
                    task.future = Some(future);
                    return;
                }
            }
            Poll::Ready(()) => {
                scheduler.tasks.remove(&id);
            }
        }
        // As in `kill`, the borrow must end before the future is dropped.
        drop(scheduler);
        drop(future);
    }

    /// Polls a task whose timer has expired. Ignores the timer if the task has been polled since it set the timer.
    pub fn fire_timer(&self, id: TaskId, poll_count: u64) {
        let is_current = self.scheduler.borrow().tasks.get(&id).is_some_and(|task| task.poll_count == poll_count);
        if is_current {
            self.poll_task(id);
        }
    }

    /// Suspends the calling task until it is woken or `deadline` passes. The caller must then check its condition
    /// again, because a wake-up can have any cause.
    pub fn park(self: &Rc<Self>, deadline: u64) -> Park {
        Park { world: self.clone(), deadline, is_timer_set: false }
    }

    /// Waits for the full duration, even if the task is woken earlier.
    pub async fn sleep(self: &Rc<Self>, millis: u64) {
        let until = self.now() + millis;
        while self.now() < until {
            self.park(until).await;
        }
    }

    /// Schedules a poll of the task at the current time.
    pub fn wake(&self, task: TaskId) {
        self.scheduler.borrow_mut().schedule_after(0, Event::Wake(task));
    }

    /// Registers a new call of the calling task. The reply to that call wakes the task.
    pub fn expect_reply(&self) -> CallId {
        let mut scheduler = self.scheduler.borrow_mut();
        let call_id = CallId(scheduler.next_unique_id());
        let (task, process) = scheduler.current.unwrap();
        scheduler.pending_calls.insert(call_id, PendingCall { task, process, reply: None });
        call_id
    }

    /// Returns the reply and ends the call, or returns `None` if no reply has arrived.
    pub fn take_reply(&self, call_id: CallId) -> Option<Reply> {
        let mut scheduler = self.scheduler.borrow_mut();
        let reply = scheduler.pending_calls.get_mut(&call_id)?.reply.take()?;
        scheduler.pending_calls.remove(&call_id);
        Some(reply)
    }

    /// Ends a call without its reply.
    pub fn cancel_reply(&self, call_id: CallId) {
        self.scheduler.borrow_mut().pending_calls.remove(&call_id);
    }

    /// Stores a reply and polls the task that waits for it. Discards the reply if the call has ended.
    pub fn deliver_reply(&self, call_id: CallId, reply: Reply) {
        let mut scheduler = self.scheduler.borrow_mut();
        let Some(call) = scheduler.pending_calls.get_mut(&call_id) else { return };
        call.reply = Some(reply);
        let task = call.task;
        drop(scheduler);
        self.poll_task(task);
    }

    /// Drops all tasks at the end of a run. Each holds an `Rc` of the world, which would otherwise leak.
    pub fn drop_tasks(&self) {
        let tasks = std::mem::take(&mut self.scheduler.borrow_mut().tasks);
        drop(tasks);
    }
}

/// The future that [`World::park`] returns. Its first poll sets a timer, and its second poll completes it.
#[derive(Debug)]
pub struct Park {
    world: Rc<World>,
    deadline: u64,
    is_timer_set: bool,
}

impl Future for Park {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        if self.is_timer_set {
            return Poll::Ready(());
        }
        self.is_timer_set = true;
        let mut scheduler = self.world.scheduler.borrow_mut();
        let Some((task_id, _)) = scheduler.current else { return Poll::Ready(()) };
        let poll_count = scheduler.tasks.get(&task_id).map_or(0, |task| task.poll_count);
        let deadline = self.deadline.max(scheduler.now());
        scheduler.schedule_at(deadline, Event::Timer(task_id, poll_count));
        Poll::Pending
    }
}
