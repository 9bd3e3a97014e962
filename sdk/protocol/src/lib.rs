//! Wire types of the Ratified protocol v1: identifiers, states, requests, responses and error codes.
//!
//! The coordinator and the SDK share these types. The crate performs no I/O and uses no clock or randomness. JSON
//! fields are lowerCamelCase, and `null` is equivalent to an absent field.
//!
//! A *client* is a named writer, like Kafka's transactional id, and its *epoch* fences earlier owners of that name. A
//! *participant*, such as a sink, applies a transaction's outcome and acknowledges it. The *preserver* is the part of
//! the coordinator that retains outcomes, so that a retried commit gets the same result. "PIP" refers to a Pulsar
//! Improvement Proposal: PIP-255 for the preserver, and PIP-31 for [`CheckBack`].
//!
//! A type whose name ends in `Response` is a response body, and [`Problem`] is the error response.

// The types that one commit passes through:
//
// 1. The client sends a `CommitRequest` (`request/transaction.rs`). The URL has its name and the `TxnId` (`ids.rs`).
// 2. The coordinator checks the caller's permissions (`access/`), and parses the body (`request/decode.rs`).
// 3. The transaction changes its state, by one of the transitions in `txn_state.rs`.
// 4. The response is a `Txn` (`response/txn.rs`), or a `Problem` with an error code (`response/problem.rs`).
// 5. The response's headers identify the store, so that the client can detect a rollback (`store/`).
//
// A module imports only from the rows below its own.
//
//   access/          Permissions, and the format of tokens
//   request/         Request bodies and their validation
//   response/        Response bodies and error codes
//   backup.rs        The format of a backup
//   store/           The identity of the coordinator's store
//   check_back.rs    How a group reports the outcome of a transaction whose owner has died
//   txn_state.rs     Transaction states and outcomes
//   value.rs         Timeouts, labels, payloads and other values with limits
//   ids.rs           Names, transaction ids and epochs
//   json/            Serde helpers
//   *.rs             Forwarding and trace headers, escaping, masking, and a job's source position as text

mod access;
mod backup;
mod check_back;
mod escaped;
mod forwarding;
mod ids;
mod job_position;
mod json;
mod location;
mod redact;
mod request;
mod response;
mod store;
mod trace;
mod txn_state;
mod value;

pub use access::{
    Grants, MissingPermission, NamePattern, NameSet, Permission, Permissions, RequestedAccess, TOKEN_PREFIX,
    WhoAmIResponse, check_token, encode_token, hide_tokens,
};
pub use backup::{
    BACKUP_MEDIA_TYPE, BackupHeader, BackupProblem, BackupReader, BackupSummary, BackupWriter, VisitRecord,
};
pub use check_back::{CheckBack, CheckCount, MAX_CHECKS, Verdict};
pub use escaped::{Escaped, beginning, needs_escaping, shortened};
pub use forwarding::{CALLER_HEADER, HOPS_HEADER, NOT_OWNER_HEADER, OWNER_HEADER, PARTITION_HEADER};
pub use ids::{
    CallerName, CheckpointId, ClientName, Epoch, Generation, IdError, Incarnation, MAX_NAME_CHARS, ParticipantName,
    TxnId,
};
pub use job_position::{deciding_sink, describe_position};
pub use json::{MaybeKnown, WireEnum};
pub use location::looks_like_url;
pub use redact::{masked_cursor, masked_setting, redacted};
pub use request::{
    AbortRequest, AcceptRequest, AckRequest, BatchItem, BatchOp, BatchRequest, BeginRequest, CheckRequest,
    CommitRequest, EmptyRequest, EpochRequest, ForgetRequest, MAX_BATCH_BYTES, MAX_BATCH_OPERATIONS, MAX_BODY_BYTES,
    ManyItem, ManyRequest, OpenRequest, PrepareRequest, ReinstateRequest, RequestBody, Resolution, ResolveRequest,
    RetireRequest, decode_body,
};
pub use response::{
    AuditActor, AuditItem, BatchResponse, BatchResult, Check, CheckBackState, ChecksResponse, Choice, ChoiceKind,
    ClientItem, ClusterResponse, Code, ConfigItem, ConfigResponse, Decision, DecisionsResponse, EventItem, Feed,
    LastCommitted, List, ManyResponse, Member, Oldest, OpenResponse, OperatorActionKind, OverviewResponse,
    PROBLEM_MEDIA_TYPE, ParticipantItem, ParticipantResponse, ParticipantState, PartitionOwner, PartitionState, Point,
    PreservedOutcome, PreserverResponse, Preview, Problem, StuckItem, Subject, SubjectState, Totals, Txn,
    VersionResponse, WaitsFor, WaitsForKind,
};
pub use store::{KNOWN_HEADER, KnownStore, LOAD_HEADER, LoadCounts, LoadNonce, MAX_PARTITIONS, STORE_HEADER, StoreId};
pub use trace::{TRACE_HEADER, TraceError, TraceId, TraceParent};
pub use txn_state::{EndReason, Outcome, TxnState};
pub use value::{
    Labels, MAX_LABEL_BYTES, MAX_LABELS, MAX_PARTICIPANTS, MAX_PAYLOAD_BYTES, MAX_RESPONSE_PAYLOAD_BYTES,
    MAX_TEXT_BYTES, MAX_TIMEOUT_MS, MAX_WAIT_MS, ParticipantSet, Payload, ShortText, TimeoutMs, ValueError, WallTime,
};
