//! Wire types of the Ratified protocol v1: identifiers, states, requests, responses and error codes.
//!
//! The coordinator and the SDK share these types. The crate performs no I/O and uses no clock or randomness. JSON
//! fields are lowerCamelCase, and `null` is equivalent to an absent field.

mod access;
mod answer;
mod backup;
mod batch;
mod checks;
mod cluster;
mod decode;
mod escaped;
mod ids;
mod known;
mod operate;
mod plain;
mod position;
mod problem;
mod request;
mod state;
mod store;
mod strict;
mod text;
mod told;
mod trace;
mod value;
mod words;

pub use access::{
    Act, Grants, Missing, NamePattern, NameSet, Right, Rights, TOKEN_PREFIX, WhoAmIAnswer, check_token, hide_tokens,
    token_of,
};
pub use answer::{
    BatchAnswer, BatchResult, ClientItem, Decision, DecisionsAnswer, LastCommitted, List, ManyAnswer, OpenAnswer,
    ParticipantAnswer, ParticipantState, PreservedOutcome, PreserverAnswer, Txn, VersionAnswer,
};
pub use backup::{
    BACKUP_MEDIA_TYPE, BackupHeader, BackupProblem, BackupReader, BackupSummary, BackupWriter, VisitRecord,
};
pub use batch::{BatchItem, BatchOp, BatchRequest, MAX_BATCH_BYTES, MAX_BATCH_OPERATIONS, ManyItem, ManyRequest};
pub use checks::{Check, CheckBack, CheckBackState, CheckCount, CheckRequest, ChecksAnswer, MAX_CHECKS, Verdict};
pub use cluster::{
    CALLER_HEADER, ClusterAnswer, HOPS_HEADER, Member, NOT_OWNER_HEADER, OWNER_HEADER, PARTITION_HEADER,
    PartitionOwner, PartitionState,
};
pub use decode::{MAX_BODY_BYTES, RequestBody, decode_body};
pub use escaped::{Escaped, is_steering};
pub use ids::{
    CallerName, CheckpointId, ClientName, Epoch, Generation, IdError, Incarnation, MAX_NAME_CHARS, ParticipantName,
    TxnId,
};
pub use known::{KNOWN_HEADER, KnownStore, LOAD_HEADER, LoadNonce, STORE_HEADER};
pub use operate::{
    AuditItem, By, Choice, ConfigAnswer, ConfigItem, EventItem, Feed, Oldest, OverviewAnswer, ParticipantItem, Point,
    Preview, StuckItem, Subject, Totals, WaitsFor,
};
pub use position::{deciding_sink, describe_position};
pub use problem::{Code, PROBLEM_MEDIA_TYPE, Problem};
pub use request::{
    AbortRequest, AcceptRequest, AckRequest, BeginRequest, CommitRequest, EmptyRequest, EpochRequest, ForgetRequest,
    OpenRequest, PrepareRequest, ReinstateRequest, Resolution, ResolveRequest, RetireRequest,
};
pub use state::{EndReason, Outcome, TxnState};
pub use store::{Loads, MAX_PARTITIONS, StoreId};
pub use told::{Told, Word};
pub use trace::{TRACE_HEADER, TraceError, TraceId, TraceParent};
pub use value::{
    Labels, MAX_ANSWER_PAYLOAD_BYTES, MAX_LABEL_BYTES, MAX_LABELS, MAX_PARTICIPANTS, MAX_PAYLOAD_BYTES, MAX_TEXT_BYTES,
    MAX_TIMEOUT_MS, MAX_WAIT_MS, ParticipantSet, Payload, ShortText, TimeoutMs, ValueError, WallTime,
};
pub use words::{ActKind, ChoiceKind, Standing, WaitsForKind};
