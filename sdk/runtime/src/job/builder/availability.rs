//! The builder's options for a job inside a service: replicas and parking.

use std::time::Duration;

use crate::{
    connector::TwoPhaseSink,
    job::{Health, JobBuilder, JobSource},
};

impl<J: JobSource, S: TwoPhaseSink> JobBuilder<J, S> {
    /// Makes a fenced job wait until it is stopped before it returns its error. Use this under a supervisor that
    /// restarts every exited process, such as Kubernetes, since a new process takes the job over. Default: `false`.
    pub fn idle_when_fenced(mut self, is_enabled: bool) -> Self {
        self.job.process.idles_when_fenced = is_enabled;
        self
    }

    /// Lets every replica of a service contain the job. One copy runs it, and the others wait until that copy exits or
    /// has shown no sign of life for the [timeout](Self::standby_timeout). A fenced copy waits again. Default: `false`.
    ///
    /// The job needs its [state in the destination](Self::state_in_destination) or a shared
    /// [coordinator](Self::coordinator) without a `state_dir`, and a sink with claims. Each local directory must be a
    /// [`durable_dir`](Self::durable_dir).
    ///
    /// * A waiting copy has passed the checks of a rolling deploy, and is [ready](Self::readiness).
    /// * A Tokio task writes the heartbeat, so do not block the whole runtime for as long as the timeout.
    /// * A copy that cannot reach its source or its coordinator keeps the job, unless you set
    ///   [`hand_over_after`](Self::hand_over_after).
    /// * A [command](crate::job::Command) takes the job from its owner, and a copy continues afterwards.
    /// * A fenced copy whose source is a `channel` returns its error, because it cannot read from another position.
    /// * The members of a `KafkaGroup` already take over from each other, and ignore this call.
    ///
    /// # Limits of the deploy checks
    ///
    /// A new copy checks its sinks, source and state before it takes over, with or without this call.
    ///
    /// With a shared coordinator, the new copy also checks that its destination is not a clone of the running copy's. A
    /// job with `state_in_destination()` cannot: the clone has a copy of the state, so the job continues there while
    /// the old copy keeps running.
    ///
    /// The record type is checked against a table only if the job has no steps, or declares them all `pure()`. That
    /// works for structs from files or a `KafkaSource`. The checks miss a field whose values no longer parse, and a
    /// glob that matches nothing.
    ///
    /// A running copy has no claim while it restarts after an outage. A new copy that starts then does not check the
    /// source or its record type before it takes over or waits. It checks the stored state only if the running copy has
    /// a heartbeat.
    pub const fn standby(mut self, is_enabled: bool) -> Self {
        self.job.settings.is_standby = is_enabled;
        self
    }

    /// The time without a commit or a heartbeat after which a [standby](Self::standby) takes over. The owner writes a
    /// heartbeat three times within it, and a waiting copy reads fifteen times. Give all copies the same value, from 1
    /// second to a day. Default: 30 seconds.
    pub fn standby_timeout(mut self, timeout: Duration) -> Self {
        self.job.settings.standby_timing = crate::commit::Timing::new(timeout);
        self
    }

    /// Makes an owner offer the job to a [standby](Self::standby) if it has made no progress for this time, plus its
    /// source's poll interval. That helps if only one host has lost its source, or if a step hangs. Default: the owner
    /// keeps the job.
    ///
    /// Choose a time well above that of the slowest start, step and commit. An idle job makes progress, and so does one
    /// that searches a checkpoint for rejected records. After the offer, the job counts as
    /// [parked](crate::job::JobState::Parked) until a copy commits or is idle. If no other copy takes it, the owner
    /// tries again soon after the [timeout](Self::standby_timeout). A `channel` and a `KafkaGroup` ignore this call.
    pub const fn hand_over_after(mut self, limit: Duration) -> Self {
        self.job.settings.hand_over_after = Some(limit);
        self
    }

    /// Keeps the process up after a permanent error. The copy logs and stores the error, releases the job, and stays
    /// [ready](Self::readiness). [`health`](Self::health), `status` and the gauge `ratified_job_parked` show it.
    /// Default: `false`.
    ///
    /// The copy tries again after any command that can change the job, such as `skip` or `resume`. It also tries after
    /// 30 seconds, and then at doubling intervals of up to five minutes. Each standby and each new process tries at
    /// once, so a corrected deploy continues the job. A new copy is ready even while its source is down.
    ///
    /// [`run`](Self::run) still returns these errors:
    ///
    /// * An invalid configuration, or a failure of the embedded coordinator or the metrics server.
    /// * A failed start check while another copy is working. That halts a bad rollout.
    /// * Fencing of a copy without a [standby](Self::standby), or with a `channel`.
    /// * An outage during a requested stop.
    ///
    /// Three cases are limited:
    ///
    /// * A new copy that cannot read its destination, or lacks a [required position](Self::require_position), parks but
    ///   is not ready. Its address or name may be wrong. The same holds for the first member of a `KafkaGroup` that
    ///   fails to start.
    /// * A `channel` cannot repeat its input. Its senders get an error, and the copy stays parked until it is stopped.
    /// * If the sink stores no claims, `status` does not show the error, and commands cause no retry.
    pub const fn park_on_error(mut self, is_enabled: bool) -> Self {
        self.job.settings.parks = is_enabled;
        self
    }

    /// A handle that shows whether this copy is active, waiting, paused or parked, and why.
    pub fn health(&self) -> Health {
        self.job.process.health.clone()
    }
}
