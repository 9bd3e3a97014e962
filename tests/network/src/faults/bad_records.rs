//! The bad input records of the simulated job in `actors/self_checkpointing_job.rs`. The job must publish each as a
//! *dead letter*: an entry in a second sink that holds the record and the reason for its rejection.
//!
//! The job's input records are just the numbers `0..RECORDS`, which are also their offsets. The function `destination`
//! lists the bad ones. An "unreadable" record fails to parse. A "forbidden" record parses, but the output sink rejects
//! it.

use ratified_runtime::{BoxError, SinkError, job::DeadLetter};

use crate::{
    actors::self_checkpointing_job::JOB,
    model::{
        entropy::Rng,
        sink::Record,
        world::{RECORDS, World},
    },
};

// A `Record` is a label and an offset. In the output, the label is the job's name, `JOB`. In the dead-letter sink, it
// is one of these reasons.
const UNREADABLE: &str = "unreadable";
const FORBIDDEN: &str = "forbidden";
/// Any other reason, which no dead letter may have.
const UNEXPLAINED: &str = "unexplained";

/// How the job is configured in a run.
#[derive(Debug, Clone, Copy)]
pub enum JobVariant {
    /// It does not restart, and so returns every error. Such a run has no bad records.
    Unsupervised,
    /// It restarts by itself, and has dead letters.
    Supervised {
        /// How the sink reports a bad record.
        rejection_point: RejectionPoint,
        /// Whether the source can rewind. When the sink rejects a record, the job aborts the transaction and writes its
        /// good records again. It rereads them if the source can rewind, and must otherwise keep them in memory.
        can_rewind: bool,
    },
}

/// How the sink reports a bad record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectionPoint {
    /// `write` fails with the record's index.
    AtWrite,
    /// `pre_commit` fails without naming the record, so the job must search for it.
    AtPreCommit,
}

impl JobVariant {
    /// Draws a variant. Three runs in four are supervised.
    pub fn draw(rng: &mut Rng) -> Self {
        if rng.one_in(4) {
            return Self::Unsupervised;
        }
        Self::Supervised {
            rejection_point: rng.pick(&[RejectionPoint::AtWrite, RejectionPoint::AtPreCommit]),
            can_rewind: rng.one_in(2),
        }
    }

    /// Returns whether the job restarts by itself and has dead letters.
    pub fn is_supervised(self) -> bool {
        matches!(self, Self::Supervised { .. })
    }

    /// Returns whether the source declares that it can rewind.
    pub fn can_rewind(self) -> bool {
        matches!(self, Self::Supervised { can_rewind: true, .. })
    }
}

/// Returns the label under which an offset must be published: `JOB` for a good record, or a dead-letter reason.
fn destination(offset: u64) -> &'static str {
    match offset {
        3 | 10 | 11 | 20 => UNREADABLE,
        5 | 12 | 13 | 23 => FORBIDDEN,
        _ => JOB,
    }
}

/// Turns a source offset into a record, as the parse step of `Job::named`.
///
/// # Errors
/// The input is unreadable.
pub fn parse(offset: u64) -> Result<Record, BoxError> {
    if destination(offset) == UNREADABLE { Err(UNREADABLE.into()) } else { Ok(Record(JOB, offset)) }
}

/// Rejects a forbidden record on behalf of the simulated sink. The sink calls this from both `write` and `pre_commit`,
/// and `current_call` says which. In each run, only one of the two rejects records.
///
/// # Errors
/// A record is forbidden, and `current_call` is this run's rejection point.
pub fn reject_forbidden(world: &World, current_call: RejectionPoint, records: &[Record]) -> Result<(), SinkError> {
    let is_checked =
        matches!(world.job_variant, JobVariant::Supervised { rejection_point, .. } if rejection_point == current_call);
    if !is_checked {
        return Ok(());
    }
    let is_forbidden = |Record(job, offset): &Record| *job == JOB && destination(*offset) == FORBIDDEN;
    let Some(index) = records.iter().position(is_forbidden) else { return Ok(()) };
    if current_call == RejectionPoint::AtWrite {
        world.count("records rejected at write");
        Err(SinkError::invalid_record(FORBIDDEN).at_record(index))
    } else {
        world.count("records rejected at pre_commit");
        Err(SinkError::rejected(FORBIDDEN))
    }
}

/// Converts a dead letter into a record of its reason and the offset of its input.
pub fn to_record(letter: &DeadLetter) -> Record {
    let reason = [UNREADABLE, FORBIDDEN].into_iter().find(|reason| letter.reason.contains(reason));
    // A letter's content is its input record as text, which is the offset. The SDK also calls this function with a
    // sample letter that it never writes. That letter's content is not a number, so it gets the placeholder `RECORDS`.
    Record(reason.unwrap_or(UNEXPLAINED), letter.content.parse().unwrap_or(RECORDS))
}

/// Returns the offsets that are published, as output or as dead letters.
pub fn visible_offsets(world: &World) -> Vec<u64> {
    let output = world.sink().visible_offsets(JOB);
    let letters = world.dead_letters();
    [output, letters.visible_offsets(UNREADABLE), letters.visible_offsets(FORBIDDEN)].concat()
}

/// Checks that each input is published exactly once: a good one as output, and a bad one as a dead letter.
pub fn check_final_state(world: &World) {
    // For each label, the published offsets must be exactly those that belong under it. None belongs under
    // `UNEXPLAINED`. An unsupervised run has no bad records, so there every offset belongs in the output, under
    // `JOB`.
    let belongs_in = |offset| if world.job_variant.is_supervised() { destination(offset) } else { JOB };
    for name in [JOB, UNREADABLE, FORBIDDEN, UNEXPLAINED] {
        let visible =
            if name == JOB { world.sink().visible_offsets(name) } else { world.dead_letters().visible_offsets(name) };
        let expected: Vec<_> = (0..RECORDS).filter(|offset| belongs_in(*offset) == name).collect();
        if visible != expected {
            world.record_violation(format!(
                "the visible records of kind {name} are {visible:?} instead of {expected:?}"
            ));
        }
    }
    world.count(if world.job_variant.is_supervised() { "supervised runs" } else { "unsupervised runs" });
}
