//! The hooks of a source.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;

use super::NoHooks;
use crate::{
    connector::{
        BlockFormat, DeadLetter, EncodedBlock, JobInfo, LineSample, PartitionRun, Polling, Read, Replay, Source,
        SourceProgress, Wakeup,
    },
    error::Cause,
};

/// See [`Source::hooks`]. `P` is the source's position.
#[async_trait]
pub trait SourceHooks<P: Sync>: Send {
    /// The text for `status`, if [`Source::describe`] shortens a value that an operator needs for `seek`.
    fn describe_in_full(&self, _position: &P) -> Option<String> {
        None
    }

    /// Receives the job's own files and facts about its sink, before any other call. A source that lists files must
    /// leave the job's out. The default does nothing.
    fn exclude(&mut self, _job: &JobInfo) {}

    /// Measures the lag from the last commit, also while the sink blocks the job. It is called once, before the first
    /// `seek`. With the default, `None`, the lag metrics come from [`progress`](Source::progress).
    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<P>>> {
        None
    }

    /// Says how the job learns of new input. It is called once, before the first `seek`. A source that returns
    /// [`Polling::Woken`] keeps a clone of `wakeup`. Default: [`Polling::Remote`].
    fn polling(&mut self, _wakeup: &Wakeup) -> Polling {
        Polling::Remote
    }

    /// The shortest time between two calls of [`acknowledge`](Source::acknowledge) in a job that commits at once, for a
    /// source whose acknowledgements send requests and are not urgent. A job that ends does not wait for it. Default:
    /// zero.
    fn acknowledgement_gap(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether the input after `from` and up to `to` can be read again; `None` is the beginning. A job chooses the
    /// remedy in an error by this, and names the missing input in the preview of a backward move. It is called without
    /// a `seek`, and must change nothing outside the process. Default: [`Replay::Unknown`].
    ///
    /// # Errors
    /// An error counts as `Unknown`.
    async fn can_replay(&mut self, from: Option<&P>, to: &P) -> Result<Replay, Cause> {
        let _ = (from, to);
        Ok(Replay::Unknown)
    }

    /// Makes `read` return this input as an unreadable record, instead of failing on it. The `skip` command calls this
    /// with the letter that the error has [named](crate::spi::at_input). The default does nothing.
    fn pass_unreadable(&mut self, letter: &DeadLetter) {
        let _ = letter;
    }

    /// Adopts the behaviour that a committed position records, as `seek` does, and describes it for `status`.
    fn restore_choices(&mut self, _committed: Option<&P>) -> Vec<String> {
        Vec::new()
    }

    /// Reports that a record has a dead letter, before its position is acknowledged. `index` counts from the last
    /// `seek`. Only a channel gets this call.
    fn note_dead_letter(&mut self, _index: u64, _reason: String) {}

    /// The job stores this with each commit, and restores it before `seek`.
    fn line_sample(&mut self) -> Option<&mut LineSample> {
        None
    }

    /// Gives up anything that only one reader can hold, such as a replication slot, because another copy of the job may
    /// need it. A job calls this when it cannot write, and calls [`seek`](Source::seek) before it reads again. It must
    /// not wait for the network. The default does nothing.
    fn disconnect(&mut self) {}

    /// Drops the uncommitted records that the source keeps for a restart. A job calls this when it parks, pauses or
    /// loses its turn, because the input may be corrected before it continues. A [`seek`](Source::seek) follows. The
    /// default does nothing.
    fn clear_cache(&mut self) {}
}

impl<P: Sync> SourceHooks<P> for NoHooks {}

/// Measures how far a position is from the end of the input. It runs on its own task, also while the job is blocked, so
/// it must not wait for the source's reader.
#[async_trait]
pub trait LagProbe<P>: Send + Sync + 'static {
    /// Returns the lag fields of the progress. `committed` is `None` if the job has no commit, or has not learned it
    /// yet. A job calls this every few seconds, so share requests between partitions.
    ///
    /// # Errors
    /// Errors are logged. After a temporary one, the lag counts as unknown and the source as unreachable.
    async fn lag(&self, committed: Option<&P>) -> Result<SourceProgress, Cause>;
}

/// See [`Source::record_hooks`].
#[async_trait]
pub trait SourceRecordHooks: Source {
    /// Up to `max_records` records from before a committed position, for a check of the job's record type. It follows
    /// `check_position`, and must change nothing. It fails only if that type cannot read the input, also for 0 records.
    async fn preview(&mut self, _committed: &Self::Position, _max_records: usize) -> Result<Vec<Self::Record>, Cause> {
        Ok(Vec::new())
    }

    /// Like `read`, but may encode the records in this format. The default does not.
    async fn read_blocks(
        &mut self,
        max_records: usize,
        _format: &BlockFormat<Self::Record>,
    ) -> Result<BlockRead<Self::Record>, Cause> {
        self.read(max_records).await.map(BlockRead::Plain)
    }

    /// The partitions of records that were just read, in order. The [dead-letter budget](crate::job::DeadLetterBudget)
    /// then also applies to each topic. Default: none.
    fn partition_runs(&self, records: &[Self::Record]) -> Vec<PartitionRun> {
        let _ = records;
        Vec::new()
    }
}

/// The result of a read that may encode its records.
#[derive(Debug)]
pub enum BlockRead<R> {
    /// Encoded records.
    Encoded {
        /// The number of records that were read. A transform may have changed the number in the blocks.
        inputs: usize,
        /// The blocks, in order.
        blocks: Vec<EncodedBlock>,
    },
    /// The result of an ordinary read.
    Plain(Read<R>),
}
