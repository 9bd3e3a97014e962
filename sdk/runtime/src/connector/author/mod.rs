//! For authors of connectors: the sink traits, and building blocks for them.
//!
//! For a source, implement [`Source`](crate::job::Source). For a destination with atomic transactions, implement [`direct::DirectSink`].
//! Otherwise implement [`TwoPhaseSink`], [`SinkWriter`] and [`SinkCommitter`]. Return [`Committed::Already`] only with evidence from
//! the destination that the data was published. Missing staged data is not such evidence.
//!
//! * [`Current`] holds a writer's transaction and makes failures and cancelled calls sticky.
//! * [`Version`] makes a handle reject formats it does not know.
//! * [`FailedSync`] rejects all work after a failed `fsync`, because a retry would prove nothing.
//! * [`lost`] and [`not_as_staged`] are the errors of a commit that cannot find its data.
//! * [`TargetName`], [`Partition`], [`Extension`] and [`client_checksum`] name files and objects.
//! * [`json_line`] encodes a record as JSON and rejects values that JSON would change.
//! * [`Newest`] collects the result of [`list_visible`](crate::SinkCommitter::list_visible).
//! * [`claims_in_directory`] keeps a client's [claims](crate::SinkCommitter::claims) in files.
//! * [`Wrapped`] adds behaviour to another sink, and forwards everything else.
//! * [`SpoolFile`] stages a transaction's bytes in a durable file.
//! * [`FileError`], [`check_local`], [`compare_file`] and [`blocking`] help with local disks.
//! * [`traced`] and [`traced_blocking`] keep the logs of a task or a thread in its job's span.
//!
//! Test the finished sink with the `testkit` feature.
//!
//! ```
//! # use ratified::{SinkError, TxnContext, author::{Current, Stage, Version}};
//! # use serde::{Deserialize, Serialize};
//! #[derive(Debug, Clone, Default, Serialize, Deserialize)]
//! struct Handle { version: Version<1>, rows: usize }
//!
//! #[derive(Default)]
//! struct Writer { current: Current<Vec<u64>, usize> }
//!
//! impl Writer {
//!     fn write(&mut self, txn: &TxnContext, records: Vec<u64>) -> Result<(), SinkError> {
//!         let mut staged = self.current.take_open(txn)?;
//!         staged.extend(records);
//!         self.current.put(Ok(Stage::Open(staged)))
//!     }
//!
//!     fn pre_commit(&mut self, txn: &TxnContext, handle: &mut Handle) -> Result<(), SinkError> {
//!         let prepared = match self.current.take(txn)? {
//!             Stage::Open(staged) => Ok(staged.len()), // a flush that may fail
//!             Stage::Prepared(rows) => Ok(rows),
//!         };
//!         if let Ok(rows) = &prepared {
//!             handle.rows = *rows;
//!         }
//!         self.current.put(prepared.map(Stage::Prepared))
//!     }
//! }
//! ```
//!
//! # A complete sink
//!
//! This sink stages a text file per transaction, and publishes it with a rename. Running the program tests the sink, with no
//! coordinator. It needs the `testkit` feature, `async-trait`, `tempfile` and `tokio`.
//!
//! ```rust
//! use std::{fs, io::{self, ErrorKind::NotFound, Write}, path::{Path, PathBuf}};
//!
//! use async_trait::async_trait;
//! use ratified::{
//!     author::{Committed, SinkCommitter, SinkError, SinkWriter, TwoPhaseSink, TxnContext, lost, sync_dir},
//!     protocol::{ClientName, TxnId},
//!     testkit::{HarnessError, KillHarness, SinkHarness, run_every_mode},
//! };
//!
//! #[derive(Clone)]
//! struct TextSink { dir: PathBuf }
//!
//! impl TextSink {
//!     fn path(&self, txn: &TxnContext, extension: &str) -> PathBuf {
//!         self.dir.join(format!("{}.{}.{extension}", txn.txn_id, txn.client))
//!     }
//!
//!     // A failed sync is permanent: a retry could succeed without writing anything.
//!     fn sync(&self) -> Result<(), SinkError> {
//!         sync_dir(&self.dir).map_err(SinkError::unusable)
//!     }
//! }
//!
//! fn file_names(dir: &Path) -> io::Result<Vec<String>> {
//!     fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into())).collect()
//! }
//!
//! #[async_trait]
//! impl TwoPhaseSink for TextSink {
//!     type Record = String;
//!     type Handle = (); // The client and transaction id are enough to find the file.
//!     type Writer = Writer;
//!     type Committer = Self;
//!
//!     async fn writer(&self) -> Result<Writer, SinkError> {
//!         Ok(Writer { sink: self.clone(), text: String::new() })
//!     }
//!
//!     async fn committer(&self) -> Result<Self, SinkError> {
//!         Ok(self.clone())
//!     }
//! }
//!
//! struct Writer { sink: TextSink, text: String }
//!
//! #[async_trait]
//! impl SinkWriter for Writer {
//!     type Record = String;
//!     type Handle = ();
//!
//!     async fn begin(&mut self, _: &TxnContext) -> Result<(), SinkError> {
//!         self.text.clear();
//!         Ok(())
//!     }
//!
//!     async fn write(&mut self, _: &TxnContext, _: &mut (), lines: Vec<String>) -> Result<(), SinkError> {
//!         self.text.extend(lines.into_iter().map(|line| line + "\n"));
//!         Ok(())
//!     }
//!
//!     async fn pre_commit(&mut self, txn: &TxnContext, _: &mut ()) -> Result<(), SinkError> {
//!         let mut file = fs::File::create(self.sink.path(txn, "staged"))?;
//!         file.write_all(self.text.as_bytes())?;
//!         file.sync_all().map_err(SinkError::unusable)?;
//!         self.sink.sync()
//!     }
//! }
//!
//! #[async_trait]
//! impl SinkCommitter for TextSink {
//!     type Handle = ();
//!
//!     async fn commit(&self, txn: &TxnContext, _: &()) -> Result<Committed, SinkError> {
//!         let published = self.path(txn, "txt");
//!         let result = match fs::rename(self.path(txn, "staged"), &published) {
//!             Ok(()) => Committed::Now,
//!             Err(error) if error.kind() != NotFound => return Err(error.into()),
//!             // Only the published file proves an earlier commit.
//!             Err(_) if published.try_exists()? => Committed::Already,
//!             Err(_) => return Err(lost(&published.display())),
//!         };
//!         self.sync()?;
//!         Ok(result)
//!     }
//!
//!     async fn abort(&self, txn: &TxnContext, _: Option<&()>) -> Result<(), SinkError> {
//!         match fs::remove_file(self.path(txn, "staged")) {
//!             Err(error) if error.kind() != NotFound => Err(error.into()),
//!             _ => self.sync(),
//!         }
//!     }
//!
//!     async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
//!         let suffix = format!(".{client}.staged");
//!         Ok(file_names(&self.dir)?.iter().filter_map(|name| name.strip_suffix(&suffix)?.parse().ok()).collect())
//!     }
//! }
//!
//! // The rest tests the sink.
//! struct Harness;
//!
//! #[async_trait]
//! impl SinkHarness for Harness {
//!     type Sink = TextSink;
//!     type Location = tempfile::TempDir;
//!
//!     async fn fresh(&self) -> Result<Self::Location, HarnessError> {
//!         Ok(tempfile::tempdir()?)
//!     }
//!
//!     async fn instance(&self, at: &Self::Location) -> Result<TextSink, HarnessError> {
//!         self.instance_at(self.address(at)).await
//!     }
//!
//!     fn record(&self, number: u64) -> String {
//!         number.to_string()
//!     }
//!
//!     // Read the output as a consumer would.
//!     async fn visible(&self, at: &Self::Location) -> Result<Vec<u64>, HarnessError> {
//!         let mut names = file_names(at.path())?;
//!         names.sort();
//!         let mut text = String::new();
//!         for name in names.iter().filter(|name| name.ends_with(".txt")) {
//!             text += &fs::read_to_string(at.path().join(name))?;
//!         }
//!         Ok(text.lines().map(str::parse).collect::<Result<_, _>>()?)
//!     }
//! }
//!
//! #[async_trait]
//! impl KillHarness for Harness {
//!     type Address = PathBuf;
//!
//!     fn address(&self, at: &Self::Location) -> PathBuf {
//!         at.path().to_owned()
//!     }
//!
//!     async fn instance_at(&self, dir: PathBuf) -> Result<TextSink, HarnessError> {
//!         Ok(TextSink { dir })
//!     }
//! }
//!
//! #[tokio::main] // In your crate: #[tokio::test(flavor = "multi_thread")]
//! async fn main() {
//!     let report = run_every_mode(&Harness).await;
//!     println!("{report}");
//!     report.assert();
//! }
//! ```
//!
//! # Before production
//!
//! * Implement `list_visible`, so that a job detects a rolled-back coordinator and registers itself at its first start.
//! * Implement `verify_committed` and `claims`, so that a job detects a restored destination and a second copy.
//! * Implement `fence` if an old process can hold sessions or locks.
//! * Return the sink's `places` from `capabilities`, so that two sinks in one location are rejected.
//! * Validate permissions, schemas and records by `pre_commit`. A failure after the decision blocks the job.
//! * Give every call a timeout.
//! * Stream large transactions instead of buffering them, and wrap blocking I/O in [`blocking`].
//! * Start a handle with a [`Version`], so that its format can change.

mod claim_directory;
#[doc(hidden)]
pub mod cpu;
mod current;
mod json;
mod names;
mod newest;
mod partition;
mod spool;
pub mod sql_tables;
mod version;

use std::fmt::Display;

pub(crate) use self::spool::{FrameWriter, SpoolName};
pub use self::{
    claim_directory::claims_in_directory,
    current::{Current, Stage},
    json::{json_content, json_line},
    names::{Extension, MAX_EXTENSION_CHARS, MAX_TARGET_CHARS, NameError, TargetName, client_checksum},
    newest::Newest,
    partition::Partition,
    spool::{Spool, SpoolFile},
    version::{Version, VersionUpTo},
};
#[doc(hidden)]
pub use crate::connector::{BlockEncoder, BlockFormat, BlockRead, EncodedBlock};
pub(crate) use crate::disk::{checksum, of_writer};
pub use crate::{
    connector::{
        Capabilities, CheckpointHint, ClaimStore, Claims, CommitOrder, CommitRecord, Committed, Decider, JobContext,
        MAX_VISIBLE, Notices, Place, RecordChange, RecordSize, SinkCommitter, SinkWriter, Slot, TwoPhaseSink,
        TxnContext, UnknownFields, Wrapped, WrappedCommitter, WrappedWriter, Wrapper, WriterCapabilities, direct,
    },
    disk::{
        FailedSync, FileError, Found, at, blocking, check_local, compare_file, create_private_dir, other_name,
        sync_dir, try_to_move,
    },
    error::{Certainty, ErrorScope, SinkError},
    redact::escaped,
    span::{traced, traced_blocking},
};

/// An HTTP client with these TLS settings, which follows no redirect and uses no proxy.
///
/// # Errors
/// A certificate or key cannot be read.
#[doc(hidden)]
pub fn http_client(tls: &crate::api::Tls) -> Result<reqwest::Client, crate::error::Cause> {
    crate::api::connection::transport::build_http_client(&tls.read_files().map_err(crate::error::Cause::new)?)
}

/// The same settings, for a protocol other than HTTP.
///
/// # Errors
/// A certificate or key cannot be read.
#[doc(hidden)]
pub fn tls_config(tls: &crate::api::Tls) -> Result<rustls::ClientConfig, crate::error::Cause> {
    tls.read_files().map_err(crate::error::Cause::new)?.client_config()
}

/// The credential's current token.
///
/// # Errors
/// It cannot be read, or is not a token.
#[doc(hidden)]
pub fn token(credential: &crate::api::Credential) -> Result<String, crate::error::Cause> {
    let header = crate::api::connection::credential::Authorization::new(credential, &[])
        .map_err(crate::error::Cause::new)?
        .header();
    Ok(header.to_str().map_err(crate::error::Cause::new)?.trim_start_matches("Bearer ").to_owned())
}

/// Whether this key of a [claim store](crate::ClaimStore) is the record of a commit.
pub fn is_commit_record(key: &str) -> bool {
    crate::connector::Key::parse(key).is_some_and(|key| key.txn().is_some())
}

/// The keys that record a published commit. A claim store that has lost all its records may list these with empty
/// values, if the destination itself proves that this is the client's last commit.
pub fn records_of_commit(txn: ratified_protocol::TxnId) -> [String; 2] {
    use crate::connector::Key;
    [Key::Commit(txn), Key::Done(txn)].map(|key| key.to_string())
}

/// The commit that the value of a [decision](crate::Claims::is_decision) names, if any.
#[doc(hidden)]
pub fn commit_of_decision(value: &[u8]) -> Option<ratified_protocol::TxnId> {
    serde_json::from_slice::<serde_json::Value>(value).ok()?.pointer("/commit/txn")?.as_str()?.parse().ok()
}

/// The permanent error of a commit whose data is neither staged nor published.
pub fn lost(what: &impl Display) -> SinkError {
    SinkError::lost(format!(
        "{what} is lost: it is neither staged nor visible. Check the sink's location, and restore the data if you can"
    ))
}

/// The permanent error of a commit that finds different content. `kind` is a noun such as "file" or "object".
pub fn not_as_staged(what: &impl Display, kind: &str, why: &str) -> SinkError {
    SinkError::lost(format!(
        "{what} is not the {kind} that was staged: {why}. Restore it, or move the foreign {kind} away"
    ))
}
