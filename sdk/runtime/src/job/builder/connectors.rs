//! The traits by which the builder accepts sources and sinks.

use std::{fmt::Debug, sync::Arc};

use ratified_protocol::ClientName;
use serde::{Serialize, de::DeserializeOwned};

use super::input::JobInput;
use crate::{
    connector::{LetterMaker, TwoPhaseSink},
    error::Cause,
    job::{ChannelSource, DeadLetter, MemorySource, PagedRecord, PagedSource, Source, StreamSource},
};

/// The role of a sink in its job.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SinkContext {
    /// The job's name.
    pub job: ClientName,
    /// Whether the sink receives dead letters. It then needs a [location](crate::author::Capabilities::places) apart
    /// from the output's.
    pub is_dead_letters: bool,
    /// Whether records of many megabytes are ordinary input.
    pub has_large_records: bool,
}

impl SinkContext {
    /// Creates a context.
    pub fn new(job: ClientName, is_dead_letters: bool) -> Self {
        Self { job, is_dead_letters, has_large_records: false }
    }
}

/// A sink, or the builder of one.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a sink",
    note = "pass a sink such as `FileSink::json(path)`; the built-in sinks need records that derive `serde::Serialize`"
)]
pub trait IntoSink {
    /// The sink.
    type Sink: TwoPhaseSink;

    /// Builds the sink without connecting.
    ///
    /// # Errors
    /// The configuration is invalid.
    fn into_sink(self, context: &SinkContext) -> Result<Self::Sink, Cause>;
}

#[diagnostic::do_not_recommend]
impl<S: TwoPhaseSink> IntoSink for S {
    type Sink = S;

    fn into_sink(self, _: &SinkContext) -> Result<S, Cause> {
        Ok(self)
    }
}

/// The record type of a [`JobSource`].
pub type RecordOf<J> = <<J as JobSource>::Source as Source>::Record;

/// A source whose records can become dead letters. [`CustomSource`] implements this for any [`Source`].
#[diagnostic::on_unimplemented(
    note = "a typed source needs a record type that derives `serde::Deserialize`",
    note = "wrap your own `Source` in `CustomSource::new(source)`"
)]
pub trait JobSource: Send + Sized + 'static {
    /// The source that the job reads; usually `Self`. After a [temporary](Cause::temporary) error, its next `seek` must
    /// reconnect.
    type Source: Source;
    /// The value that transforms receive.
    type Value: Send + 'static;

    /// Takes a record's value.
    ///
    /// # Errors
    /// The dead letter of an unreadable record.
    fn value(record: RecordOf<Self>) -> Result<Self::Value, DeadLetter>;

    /// Borrows a record's value; `None` if it is unreadable.
    fn value_ref(record: &RecordOf<Self>) -> Option<&Self::Value>;

    /// The dead letter of a rejected record, with its original content.
    fn dead_letter(record: &RecordOf<Self>, reason: String) -> DeadLetter;

    /// Keeps what the dead letters of these records need, without their values. While its sink rejects records, a job
    /// then need not read them again. Only a source that cannot [copy](Source::copy_record) its records gains from
    /// this. Default: `None`.
    fn letter_maker(records: &[RecordOf<Self>]) -> Option<LetterMaker> {
        let _ = records;
        None
    }

    /// Passes the source to its job, usually as `JobInput::new(self)`.
    fn into_input(self) -> JobInput<Self::Source>;
}

/// Adapts any [`Source`] to the builder. Dead letters contain its records in `Debug` format.
///
/// The position of a letter is the one after its record, or after its batch.
///
/// For a dead letter or a retry, the job reads records again. Implement [`Source::record_id`] to let it verify them, or
/// [`Source::copy_record`] to avoid that second read.
#[derive(Debug, Clone)]
pub struct CustomSource<S>(S);

impl<S: Source> CustomSource<S> {
    /// Wraps the source.
    pub fn new(source: S) -> Self {
        Self(source)
    }
}

/// Implements [`JobSource`] for a source whose records are always readable.
macro_rules! plain_records {
    (<$($parameter:ident),*> $outer:ty => $source:ty $(, $field:tt)?) => {
        impl<$($parameter),*> JobSource for $outer
        where
            $source: Source<Record: Debug>,
            $($parameter: Send + 'static),*
        {
            type Source = $source;
            type Value = <$source as Source>::Record;

            fn value(record: Self::Value) -> Result<Self::Value, DeadLetter> {
                Ok(record)
            }

            fn value_ref(record: &Self::Value) -> Option<&Self::Value> {
                Some(record)
            }

            fn dead_letter(record: &Self::Value, reason: String) -> DeadLetter {
                DeadLetter::new("", format!("{record:?}"), reason)
            }

            fn into_input(self) -> JobInput<$source> {
                JobInput::new(self$(.$field)?)
            }
        }
    };
}

plain_records!(<S> CustomSource<S> => S, 0);
plain_records!(<R> MemorySource<R> => MemorySource<R>);
plain_records!(<R, P> ChannelSource<R, P> => ChannelSource<R, P>);

macro_rules! paged_records {
    ($source:ident) => {
        impl<R, C> JobSource for $source<R, C>
        where
            R: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
            C: Clone + Serialize + DeserializeOwned + PartialEq + Debug + Send + Sync + 'static,
        {
            type Source = Self;
            type Value = R;

            fn value(record: PagedRecord<R>) -> Result<R, DeadLetter> {
                Ok(Arc::unwrap_or_clone(record.value))
            }

            fn value_ref(record: &PagedRecord<R>) -> Option<&R> {
                Some(record.value())
            }

            fn dead_letter(record: &PagedRecord<R>, reason: String) -> DeadLetter {
                record.dead_letter(reason)
            }

            fn into_input(self) -> JobInput<Self> {
                JobInput::new(self)
            }
        }
    };
}

paged_records!(PagedSource);
paged_records!(StreamSource);
