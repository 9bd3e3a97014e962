//! What the connectors of this project and its tests need besides the public API. **Nothing here is promised:** any
//! release may change it, which is why our crates pin each other's exact version.
//!
//! A wrapper of a built-in connector names only [`WriterHooks`] or [`SourceHooks`], to forward its `hooks`.

#[cfg(feature = "cli")]
pub use crate::job::commands::ChangeFlags;
#[cfg(feature = "simulation")]
pub use crate::{api::connection::transport, commit::rules, pending::inspect};
pub use crate::{
    api::{
        AuditStart, Backup, BackupError, DryRun, EventQuery, ParticipantQuery, StuckQuery, Tracer,
        connection::tls::crypto_provider,
    },
    backoff::RetryDelays,
    caller_loop::SelfCheckpointing,
    commit::{Action, EarlierDestination, EngineDriven, Interruption, Point, metrics},
    connector::{
        BlockEncoder, BlockFormat, BlockRead, CapabilitiesExt, ChangedInput, CommitRecord, Decider, DirectHooks,
        EncodedBlock, IndexStorage, JobContext, JobInfo, JoiningLetters, LagProbe, LetterMaker, LineSample, Notices,
        PartitionRun, Polling, RecordChange, Replacement, Replay, SinkRecordHooks, Slot, SourceHooks,
        SourceRecordHooks, Wakeup, WrappedCommitter, WrappedWriter, WriterCapabilities, WriterHooks, WriterRecordHooks,
        author::{
            current::{Current, Stage},
            names::{Extension, MAX_EXTENSION_CHARS, MAX_TARGET_CHARS, TargetName, client_checksum, default_target},
            newest::Newest,
            spool::SpoolFile,
            version::VersionUpTo,
        },
        claims::ClaimsExt,
        commit_row,
        composite::{
            committer::CompositeCommitter, handle::CompositeHandle, names::MemberName, writer::CompositeWriter,
        },
        cpu,
        direct::{
            markers::MarkerSummary,
            positions::{CommittedPosition, Positions},
            rows::MarkerRows,
            writer::DirectWriter,
        },
        document,
        hooks::{check_record, try_write, undo_write, write_borrowed},
        is_durable,
        letter::DeadLetterExt,
        position::PositionError,
        sql_tables,
    },
    disk::{
        FailedSync, FileError, Found, at, check_local, checksum, compare_file, create_private_dir, not_as_staged,
        other_name, try_to_move,
    },
    error::{CauseExt, Certainty},
    half::builder::HalfReport,
    job::{
        builder::{JobHooks, RecordOf, Runner, SinkContext},
        commands::{SharedPositions, SplitRecords},
        definition::split::Split,
        rejection::{Rejection, at_input},
        run::{
            launch::{EmbeddedLauncher, ProcessOptions, Service},
            positions::{PublishedPosition, SplitPositions, StoredPosition},
        },
        sources::PagedRecord,
        state::JobBackupReport,
    },
    participant::builder::{ParticipantPoint, ParticipantReport, ParticipantTuning},
    pending::{
        MAX_HANDLE_BYTES, MAX_PENDING_ENTRIES, MemoryStore, PendingContents, PendingError, PendingLog, PendingStore,
    },
    store_identity::StoreIdentity,
    value::{
        attempts::{LongNumbers, with_long_numbers},
        fixed::has_fixed_fields,
        json_number::JsonNumber,
        number::{Digits, is_decimal, is_float, is_rounded_float, parse_float, visit_text},
        plain::PlainDecimal,
        shape::Shape,
        shared_text::share_text,
    },
};
#[cfg(feature = "testkit")]
pub use crate::{
    job::builder::testing::{JobOutput, check_job_with},
    testkit::{
        memory::{MemoryContents, MemoryHandle, MemoryWriter},
        probe::Probe,
        report::Verdict,
    },
};

/// An HTTP client with these TLS settings, which follows no redirect and uses no proxy.
///
/// # Errors
/// A certificate or key cannot be read.
pub fn http_client(tls: &crate::api::Tls) -> Result<reqwest::Client, crate::error::Cause> {
    crate::api::connection::transport::build_http_client(&tls.read_files().map_err(crate::error::Cause::new)?)
}

/// The same settings, for a protocol other than HTTP.
///
/// # Errors
/// A certificate or key cannot be read.
pub fn tls_config(tls: &crate::api::Tls) -> Result<rustls::ClientConfig, crate::error::Cause> {
    tls.read_files().map_err(crate::error::Cause::new)?.client_config()
}

/// The credential's current token.
///
/// # Errors
/// It cannot be read, or is not a token.
pub fn token(credential: &crate::api::Credential) -> Result<String, crate::error::Cause> {
    let header = crate::api::connection::credential::Authorization::new(credential, &[])
        .map_err(crate::error::Cause::new)?
        .header();
    Ok(header.to_str().map_err(crate::error::Cause::new)?.trim_start_matches("Bearer ").to_owned())
}

/// Whether this key of a [claim store](crate::author::ClaimStore) is the record of a commit.
pub fn is_commit_record(key: &str) -> bool {
    crate::connector::Key::parse(key).is_some_and(|key| key.txn().is_some())
}

/// The keys that record a published commit. A claim store that has lost all its records may list these with empty
/// values, if the destination itself proves that this is the client's last commit.
pub fn records_of_commit(txn: ratified_protocol::TxnId) -> [String; 2] {
    use crate::connector::Key;
    [Key::Commit(txn), Key::Done(txn)].map(|key| key.to_string())
}

/// The commit that the value of a [decision](crate::author::Claims::is_decision) names, if any.
pub fn commit_of_decision(value: &[u8]) -> Option<ratified_protocol::TxnId> {
    serde_json::from_slice::<serde_json::Value>(value).ok()?.pointer("/commit/txn")?.as_str()?.parse().ok()
}
