//! A job decodes each encoded position before it commits. A position that does not survive the round trip fails the
//! first commit. Unusual values that do survive it work.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a test that cannot go on must panic")]

use crate::support;

use std::{collections::BTreeMap, fmt};

use async_trait::async_trait;
use ratified::{
    Cause,
    job::{CustomSource, Job, JobError, Read, Source, channel},
    spi::PositionError,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use support::{World, last_error};

/// Three records, each with a position of its own.
struct Three<P> {
    positions: [P; 4],
    next: usize,
}

impl<P> Three<P> {
    fn new(positions: [P; 4]) -> Self {
        Self { positions, next: 0 }
    }
}

#[async_trait]
impl<P: Serialize + DeserializeOwned + PartialEq + fmt::Debug + Clone + Send + Sync + 'static> Source for Three<P> {
    type Record = usize;
    type Position = P;

    async fn seek(&mut self, position: Option<&P>) -> Result<(), Cause> {
        let at = position.map(|position| self.positions.iter().position(|at| at == position));
        self.next = at.map_or(Ok(0), |at| at.ok_or_else(|| Cause::new("it was never here")))?;
        Ok(())
    }

    async fn read(&mut self, _: usize) -> Result<Read<usize>, Cause> {
        if self.next == 3 {
            return Ok(Read::End);
        }
        self.next += 1;
        Ok(Read::Records(vec![self.next]))
    }

    fn position(&self) -> P {
        self.positions[self.next].clone()
    }
}

/// Runs a job that fails at its third record, runs it again, and returns the visible records.
async fn interrupted<P>(positions: [P; 4]) -> Result<Vec<String>, JobError>
where
    P: Serialize + DeserializeOwned + PartialEq + fmt::Debug + Clone + Send + Sync + 'static,
{
    let world = World::start().await;
    for round in 0..2 {
        let inputs = Job::named("p").source(CustomSource::new(Three::new(positions.clone())));
        let texts =
            inputs.try_map(
                move |record| if round == 0 && record == 3 { Err("made up".into()) } else { Ok(record.to_string()) },
            );
        match world.single_run(texts).checkpoint_records(1).batch_records(1).run().await.map_err(last_error) {
            Err(JobError::Transform(_)) => assert_eq!(round, 0),
            Err(error) => {
                assert_eq!((world.sink.visible(), world.sink.staged(), world.unfinished().await), (vec![], 0, vec![]));
                return Err(error);
            }
            Ok(summary) => {
                let report = summary.last_attempt::<P>().unwrap();
                assert_eq!((report.resumed_from.as_ref(), report.records_in), (Some(&positions[2]), 1));
            }
        }
    }
    Ok(world.sink.visible())
}

#[tokio::test]
async fn a_job_resumes_from_unusual_positions_that_round_trip() {
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    struct Watermarked {
        watermark: f64,
        offsets: BTreeMap<(u8, char), i128>,
    }
    let at = |watermark, offset| Watermarked { watermark, offsets: BTreeMap::from([((1, '\n'), offset)]) };
    let infinite = [at(0.0, 0), at(f64::NEG_INFINITY, -1), at(f64::NEG_INFINITY, i128::MIN), at(f64::INFINITY, 1)];
    assert_eq!(interrupted(infinite).await.unwrap(), ["1", "2", "3"]);
    assert_eq!(interrupted([None, Some(None), Some(Some(None)), Some(Some(Some(1)))]).await.unwrap(), ["1", "2", "3"]);
    assert_eq!(interrupted([0, u64::MAX, u64::MAX - 1, (1 << 53) + 1]).await.unwrap(), ["1", "2", "3"]);
}

#[tokio::test]
async fn a_position_that_does_not_round_trip_is_rejected_before_the_decision() {
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    struct Forgetful {
        #[serde(skip)]
        at: u64,
    }
    let rejected = interrupted([0, 1, 2, 3].map(|at| Forgetful { at })).await.unwrap_err();
    assert_eq!(
        rejected.to_string(),
        "the position Forgetful { at: 1 } would be restored as Forgetful { at: 0 }; remove skipped fields and NaN \
         values from it"
    );
    let rejected = interrupted([0.0, f64::NAN, 2.0, 3.0]).await.unwrap_err();
    assert!(matches!(rejected, JobError::Position(PositionError::Changed { .. })), "{rejected}");
}

#[tokio::test]
async fn a_producer_may_have_none_for_its_first_position() {
    let world = World::start().await;
    let mut resumed = Vec::new();
    for round in 0..2 {
        let (mut sender, source) = channel::<String, Option<u64>>(10);
        let job = tokio::spawn(world.single_run(Job::named("c").source(source)).run());
        resumed.push(sender.resume_after().await.unwrap());
        if resumed[round].is_none() {
            sender.send(None, "header".to_owned()).await.unwrap();
        }
        drop(sender);
        job.await.unwrap().unwrap();
    }
    assert_eq!(resumed, [None, Some(None)]);
    assert_eq!(world.sink.visible(), ["header"]);
}
