//! The errors that several steps of a consumer group's start and commands share.

use ratified_runtime::{Cause, ClientName, RuntimeError, job::JobError};

pub(crate) fn invalid(why: impl Into<String>) -> JobError {
    JobError::Source(Cause::new(why.into()))
}

pub(crate) const TAKE_OVER: &str = "`seek --to committed`";

pub(super) fn newer_source(client: &ClientName) -> String {
    format!(
        "{client} has run without a consumer group, and the group's positions do not include its output. To continue \
         after it, stop it and use {TAKE_OVER}, or list it in migrate_from at the group's first start. To start over, \
         use `reset`"
    )
}

pub(super) fn newer_group(group: &str) -> String {
    format!(
        "{group} has run as a KafkaGroup, and this KafkaSource's position does not include its output. To continue \
         after it, stop all its copies and use {TAKE_OVER}. To start over, use `reset`"
    )
}

/// Whether another process of the job has opened the same client.
pub(super) fn is_fenced(error: &JobError) -> bool {
    matches!(error, JobError::Runtime(RuntimeError::Fenced { .. } | RuntimeError::Contended { .. }))
}
