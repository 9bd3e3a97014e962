//! Self-checkpointing jobs: a source, a transform and a sink.
//!
//! Each checkpoint commits the output together with the source position. A restarted job resumes from that position.
//!
//! Start with [`Job::named`]. [`Pipeline`] has the transforms, and [`JobBuilder`] has the options.
//!
//! # Compiler errors
//!
//! * `Serialize` or `Deserialize` is not implemented for your type: the sink or the source needs it. Add the `derive`.
//! * The same message for an error type: a function in `map` returns a `Result`. Use `try_map(|x| Ok(f(x)?))`.
//! * The same message for an `async` block: a function in `map` is async. Use `map_async`.
//! * Type annotations needed at a source: name the record type, as in `CsvSource::<Order>::new(path)`.
//! * Type annotations needed in `partition_by`: name the closure's argument type, as in `|order: &Order|`.
//! * Type mismatch resolving `Record`: the sink expects another type than the last step emits. Change the step, or the
//!   argument of `partition_by`.
//! * No method `parse`: another step precedes it. Move it first, or reject the input in `try_map`.
//! * No method `state_dir` or `dead_letters`: the call precedes `sink`. Move it after `sink`.
//! * Expected `Box<dyn Error>`, found `Error` of anyhow: call `.errors::<anyhow::Error>()` before the step.
//! * Lifetime may not live long enough, in `parse`: that step borrows its input. Clone the value, or use `try_map`.
//! * `&str` is not a sink: `dead_letters` needs a sink, such as `FileSink::json("rejects")`.
//! * `FileSource<_>: From<&str>` is not satisfied: `DirectorySource` needs a format. Write
//!   `DirectorySource::new(CsvSource::<Order>::new("inbox/*.csv"))`.

#[cfg(feature = "csv")]
#[doc(inline)]
pub use ratified_files::{
    BadRow, CsvRows, CsvSource, DEFAULT_MAX_RECORD_BYTES, DEFAULT_MAX_RECORD_LINES, Row, RowFault,
};
#[doc(inline)]
pub use ratified_files::{
    BatchError, BatchFormat, DEFAULT_MAX_LINE_BYTES, DirectoryPosition, DirectorySource, FilePosition, FileSource,
    FileSourceError, JsonLinesSource, LineReader, LineSource, MAX_BAD_BYTES, MAX_BUCKET_OBJECTS, OnRewrite, RawLine,
    Survey, TextEncoding, parse_json_line,
};
#[cfg(feature = "cli")]
#[doc(inline)]
pub use ratified_runtime::job::JobCommand;
#[doc(inline)]
pub use ratified_runtime::job::{
    ChannelError, ChannelSender, ChannelSource, ClientStatus, Command, CommandOptions, CommandReport, CustomSource,
    DeadLetter, DeadLetterBudget, Delivery, Ended, Health, IntoSink, Job, JobBackup, JobBuilder, JobError, JobInput,
    JobReport, JobSource, JobState, Jobs, MemorySource, NamedSink, Page, PagedPosition, PagedSource, Pipeline,
    Progress, Read, Readiness, Receipt, Relocate, Relocation, RetryPolicy, RunError, SeekTarget, Source,
    SourceCapabilities, SourceProgress, State, StateDirectory, StateStore, StopHandle, StreamPosition, StreamSource,
    Summary, Tick, channel, decode_position, encode_position,
};
