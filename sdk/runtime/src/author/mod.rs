//! Building blocks for custom two-phase sinks. A destination with atomic transactions needs only [`direct`](crate::direct).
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

mod claim_directory;
#[doc(hidden)]
pub mod cpu;
mod current;
mod disk;
mod json;
mod names;
mod newest;
mod partition;
mod spool;
mod version;

use std::fmt::Display;

pub use self::{
    claim_directory::claims_in_directory,
    current::{Current, Stage},
    disk::{FailedSync, FileError, Found, at, blocking, check_local, compare_file, other_name, sync_dir, try_to_move},
    json::json_line,
    names::{Extension, MAX_EXTENSION_CHARS, MAX_TARGET_CHARS, NameError, TargetName, client_checksum},
    newest::Newest,
    partition::Partition,
    spool::{Spool, SpoolFile},
    version::{Version, VersionUpTo},
};

#[doc(hidden)]
pub use crate::connector::{BlockEncoder, BlockFormat, BlockRead, EncodedBlock};
pub use crate::connector::{Wrapped, WrappedCommitter, WrappedWriter, Wrapper};

pub(crate) use self::{
    disk::{checksum, of_writer, remedy},
    spool::{FrameWriter, SpoolName},
};
use crate::error::SinkError;

/// An HTTP client with these TLS settings, which follows no redirect and uses no proxy.
///
/// # Errors
/// A certificate or key cannot be read.
#[doc(hidden)]
pub fn http_client(tls: &crate::tls::Tls) -> Result<reqwest::Client, crate::error::Cause> {
    crate::transport::client(&tls.read().map_err(crate::error::Cause::new)?)
}

/// The same settings, for a protocol other than HTTP.
///
/// # Errors
/// A certificate or key cannot be read.
#[doc(hidden)]
pub fn tls_config(tls: &crate::tls::Tls) -> Result<rustls::ClientConfig, crate::error::Cause> {
    tls.read().map_err(crate::error::Cause::new)?.configure()
}

/// The credential's current token.
///
/// # Errors
/// It cannot be read, or is not a token.
#[doc(hidden)]
pub fn token(credential: &crate::credential::Credential) -> Result<String, crate::error::Cause> {
    let header = crate::credential::Authorization::new(credential, &[]).map_err(crate::error::Cause::new)?.header();
    Ok(header.to_str().map_err(crate::error::Cause::new)?.trim_start_matches("Bearer ").to_owned())
}

/// Whether this key of a [claim store](crate::ClaimStore) is the record of a commit.
pub fn is_commit_record(key: &str) -> bool {
    crate::connector::Key::parse(key).is_some_and(|key| key.txn().is_some())
}

/// The keys that record a published commit. A claim store that has lost all its records may list these with empty
/// values, if the destination itself proves that this is the client's last commit.
pub fn records_of_commit(txn: crate::TxnId) -> [String; 2] {
    use crate::connector::Key;
    [Key::Commit(txn), Key::Done(txn)].map(|key| key.to_string())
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
