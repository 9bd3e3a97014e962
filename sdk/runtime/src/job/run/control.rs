//! One copy's view of whether its job is paused or parked. It keeps the stored flags, the health handle and the gauges
//! in step.

use std::{
    convert::Infallible,
    sync::{Arc, Mutex, PoisonError},
};

use tokio::{
    sync::OnceCell,
    time::{Instant, sleep},
};

use crate::{
    commit::{Flags, LastStop, Replicas, RuntimeError},
    job::{
        Health, JobState,
        activity::Activity,
        definition::Definition,
        progress::{active_gauge, client_gauge},
    },
    redact::escaped,
};

pub(in crate::job) struct Control {
    job: Arc<Definition>,
    pub(super) health: Health,
    pub(super) activity: Arc<Activity>, // When this process last committed, or since when it has been idle.
    replicas: OnceCell<Option<Replicas>>,
    view: Mutex<View>,
    /// Keeps a slow reading from replacing a newer one.
    syncing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct View {
    /// The state of this copy, unless the flags override it.
    own: JobState,
    flags: Flags,
    has_read_flags: bool,
    /// When this copy learned of the last stop. Only later progress resolves it.
    stop_seen_at: Option<Instant>,
    /// This copy has changed `flags.stop` and not stored it yet, so the stored one must not replace it.
    is_stop_unsaved: bool,
    /// This copy's stops since the job last made progress.
    stops: u32,
}

impl View {
    fn state(&self) -> JobState {
        match (self.flags.paused(), self.flags.parked()) {
            (Some(pause), _) => JobState::Paused(pause.clone()),
            (None, Some(error)) => JobState::Parked(error.clone()),
            (None, None) => self.own.clone(),
        }
    }

    fn adopt(&mut self, mut stored: Flags) {
        if self.is_stop_unsaved {
            stored.stop = self.flags.stop.take();
        } else if stored.stop != self.flags.stop {
            self.stop_seen_at = Some(Instant::now());
        }
        self.flags = stored;
        self.has_read_flags = true;
    }
}

impl Control {
    pub(super) fn new(job: Arc<Definition>, health: Health) -> Self {
        Self {
            job,
            health,
            activity: Arc::default(),
            replicas: OnceCell::new(),
            view: Mutex::default(),
            syncing: tokio::sync::Mutex::default(),
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut View) -> T) -> T {
        let mut view = self.view.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut view);
        let state = view.state();
        let is_parked = matches!(state, JobState::Parked(_));
        // A 0 from a process that has just restarted would end the alert.
        if view.has_read_flags || is_parked {
            let client = self.job.name.as_str();
            let parked = client_gauge(
                client,
                "ratified_job_parked",
                "1 from an error that parks the job until a copy makes progress.",
            );
            parked.set(u8::from(is_parked));
            let paused = client_gauge(client, "ratified_job_paused", "1 while an operator has paused the job.");
            paused.set(u8::from(matches!(state, JobState::Paused(_))));
        }
        self.health.set(state);
        result
    }

    pub(super) fn enter(&self, own: JobState) {
        active_gauge(self.job.name.as_str()).set(u8::from(own == JobState::Active));
        self.update(|view| view.own = own);
    }

    pub(super) fn flags(&self) -> Flags {
        self.update(|view| view.flags.clone())
    }

    /// Whether this copy has its turn at a job that keeps flags.
    pub(super) fn has_turn(&self) -> bool {
        self.update(|view| view.has_read_flags && view.own == JobState::Active)
    }

    /// Access to the stored heartbeats and flags, none of them read yet. `None` if the job stores none.
    pub(super) async fn replicas(&self) -> Result<Option<Replicas>, RuntimeError> {
        let connect = || async {
            let replicas = self.job.replicas().await?;
            if let Some(replicas) = &replicas {
                replicas.catch_up().await; // Runs the sinks' slow first reads, which have no deadline.
            }
            Ok(replicas)
        };
        self.replicas.get_or_try_init(connect).await.cloned()
    }

    /// Stores this copy's change to the last stop, and reads all flags.
    pub(super) async fn sync(&self) -> Result<Flags, RuntimeError> {
        let _syncing = self.syncing.lock().await;
        let Some(store) = self.replicas().await?.map(|replicas| replicas.flags()) else {
            self.update(|view| view.has_read_flags = true);
            return Ok(self.flags());
        };
        if let Some(stop) = self.update(|view| if view.is_stop_unsaved { view.flags.stop.clone() } else { None }) {
            match store.set_stop(&stop).await {
                Ok(()) => self.update(|view| view.is_stop_unsaved = view.flags.stop != Some(stop)),
                Err(error) => tracing::debug!(error = %escaped(&error), "cannot store the job's last stop yet"),
            }
        }
        let mut stored = store.read().await?;
        // Only `resume` ends a pause. A migration may have recreated the directory or the table that held its record.
        let known = self.flags();
        if stored.pause.is_none()
            && known.paused().is_some()
            && let Some(pause) = known.pause
        {
            store.set_pause(&pause).await?;
            stored.pause = Some(pause);
        }
        self.update(|view| view.adopt(stored));
        Ok(self.flags())
    }

    /// Changes the view at once, and the record at the next `sync`. Returns the number of earlier stops without
    /// progress.
    pub(super) fn note_stop(&self, stop: LastStop) -> u32 {
        self.resolve_stop();
        self.activity.interrupted(); // Idle time before the stop must not count as progress.
        self.update(|view| {
            let earlier = if view.flags.unresolved().is_some() { view.stops } else { 0 };
            view.stops = earlier.saturating_add(1);
            view.flags.stop = Some(stop);
            view.stop_seen_at = Some(Instant::now());
            view.is_stop_unsaved = true;
            earlier
        })
    }

    /// Marks the last stop as resolved if this copy has made progress since. Returns whether a `sync` is due.
    pub(super) fn resolve_stop(&self) -> bool {
        self.update(|view| {
            let has_worked = view.stop_seen_at.is_some_and(|at| self.activity.has_worked_since(at));
            if let Some(stop) = &mut view.flags.stop
                && has_worked
                && !stop.is_resolved
            {
                stop.is_resolved = true;
                view.is_stop_unsaved = true;
                view.stops = 0;
            }
            view.is_stop_unsaved
        })
    }

    pub(super) async fn watch(&self) -> Infallible {
        if !self.job.settings.can_wait() {
            return std::future::pending().await; // A job that neither stands by nor parks follows no commands.
        }
        let timing = self.job.settings.standby_timing;
        let mut synced_at = Instant::now();
        loop {
            sleep(timing.command_poll()).await;
            let is_due = self.resolve_stop() || synced_at.elapsed() >= timing.period();
            if is_due && self.update(|view| view.has_read_flags) {
                // The job itself reports an outage.
                let _ = self.sync().await;
                synced_at = Instant::now();
            }
        }
    }
}
