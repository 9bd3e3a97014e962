//! The split job's bad records: which they are, how the sink rejects them, and where they must end.

use ratified_runtime::{BoxError, SinkError, job::DeadLetter};

use crate::{
    actors::self_checkpointing_job::JOB,
    model::{
        entropy::Rng,
        sink::Record,
        world::{RECORDS, World},
    },
};

/// The reasons of dead letters. They also take the place of the job's name in the dead-letter sink's records.
const UNREADABLE: &str = "unreadable";
const FORBIDDEN: &str = "forbidden";
const UNEXPLAINED: &str = "unexplained";

/// The API of a run's split job.
#[derive(Debug, Clone, Copy)]
pub enum JobVariant {
    /// `Job::new`, without bad records.
    Unsupervised,
    /// `Job::named` with dead letters.
    Named {
        /// How the sink reports a bad record.
        rejection_point: RejectionPoint,
        /// Whether the job reads a rejected checkpoint again instead of keeping its outputs.
        can_rewind: bool,
    },
}

/// How the sink reports a bad record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectionPoint {
    /// `write` names its index.
    AtWrite,
    /// `pre_commit` fails without a scope, so the job must search for it.
    AtPreCommit,
}

impl JobVariant {
    /// Three runs in four use `Job::named`.
    pub fn draw(rng: &mut Rng) -> Self {
        if rng.one_in(4) {
            return Self::Unsupervised;
        }
        Self::Named {
            rejection_point: rng.pick(&[RejectionPoint::AtWrite, RejectionPoint::AtPreCommit]),
            can_rewind: rng.one_in(2),
        }
    }

    /// Whether the job runs under `Job::named`.
    pub fn is_named(self) -> bool {
        matches!(self, Self::Named { .. })
    }

    /// Whether the source declares that it can rewind.
    pub fn can_rewind(self) -> bool {
        matches!(self, Self::Named { can_rewind: true, .. })
    }
}

/// Where an input of a named job belongs: in the output, or in the dead letters under its reason.
fn destination(place: u64) -> &'static str {
    match place {
        3 | 10 | 11 | 20 => UNREADABLE,
        5 | 12 | 13 | 23 => FORBIDDEN,
        _ => JOB,
    }
}

/// The named job's first step.
///
/// # Errors
/// The input is unreadable.
pub fn parse(place: u64) -> Result<Record, BoxError> {
    if destination(place) == UNREADABLE { Err(UNREADABLE.into()) } else { Ok(Record(JOB, place)) }
}

/// The sink's check of its records in this call.
///
/// # Errors
/// One of them is forbidden, and the run's sink reports that in this call.
pub fn reject_forbidden(world: &World, call: RejectionPoint, records: &[Record]) -> Result<(), SinkError> {
    let is_checked = matches!(world.job_variant, JobVariant::Named { rejection_point, .. } if rejection_point == call);
    let found =
        records.iter().position(|Record(job, place)| is_checked && *job == JOB && destination(*place) == FORBIDDEN);
    let Some(index) = found else { return Ok(()) };
    if call == RejectionPoint::AtWrite {
        world.count("records rejected at write");
        Err(SinkError::invalid_record(FORBIDDEN).at_record(index))
    } else {
        world.count("records rejected at pre_commit");
        Err(SinkError::rejected(FORBIDDEN))
    }
}

/// A dead letter as its reason and the place of its input.
pub fn to_record(letter: &DeadLetter) -> Record {
    let reason = [UNREADABLE, FORBIDDEN].into_iter().find(|reason| letter.reason.contains(reason));
    // The job also converts a sample letter, which has no place and is never written.
    Record(reason.unwrap_or(UNEXPLAINED), letter.content.parse().unwrap_or(RECORDS))
}

/// The inputs that are visible as output or as dead letters.
pub fn visible_offsets(world: &World) -> Vec<u64> {
    let output = world.sink().visible_offsets(JOB);
    let letters = world.dead_letters();
    [output, letters.visible_offsets(UNREADABLE), letters.visible_offsets(FORBIDDEN)].concat()
}

/// Every input is visible exactly where it belongs.
pub fn check_final_state(world: &World) {
    let belongs_in = |place| if world.job_variant.is_named() { destination(place) } else { JOB };
    for name in [JOB, UNREADABLE, FORBIDDEN, UNEXPLAINED] {
        let visible =
            if name == JOB { world.sink().visible_offsets(name) } else { world.dead_letters().visible_offsets(name) };
        let expected: Vec<_> = (0..RECORDS).filter(|place| belongs_in(*place) == name).collect();
        if visible != expected {
            world.record_violation(format!(
                "the visible records of kind {name} are {visible:?} instead of {expected:?}"
            ));
        }
    }
    world.count(if world.job_variant.is_named() { "runs of Job::named" } else { "runs of Job::new" });
}
