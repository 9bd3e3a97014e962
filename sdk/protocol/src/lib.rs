//! Wire types of the Ratified protocol v1: identifiers, states, requests, responses and error codes.
//!
//! The coordinator and the SDK share these types. The crate performs no I/O and uses no clock or randomness. JSON
//! fields are lowerCamelCase, and `null` is equivalent to an absent field.

mod access;
mod backup;
mod check_back;
mod escaped;
mod ids;
mod job_position;
mod json;
mod request;
mod response;
mod store;
mod trace;
mod txn_state;
mod value;

pub use access::{
    Act, Grants, Missing, NamePattern, NameSet, Right, Rights, TOKEN_PREFIX, WhoAmIAnswer, check_token, hide_tokens,
    token_of,
};
pub use backup::{
    BACKUP_MEDIA_TYPE, BackupHeader, BackupProblem, BackupReader, BackupSummary, BackupWriter, VisitRecord,
};
pub use check_back::{Check, CheckBack, CheckBackState, CheckCount, CheckRequest, ChecksAnswer, MAX_CHECKS, Verdict};
pub use escaped::{Escaped, is_steering};
pub use ids::{
    CallerName, CheckpointId, ClientName, Epoch, Generation, IdError, Incarnation, MAX_NAME_CHARS, ParticipantName,
    TxnId,
};
pub use job_position::{deciding_sink, describe_position};
pub use json::maybe_known::{Told, Word};
pub use request::{
    batch::{BatchItem, BatchOp, BatchRequest, MAX_BATCH_BYTES, MAX_BATCH_OPERATIONS, ManyItem, ManyRequest},
    decode::{MAX_BODY_BYTES, RequestBody, decode_body},
    transaction::{
        AbortRequest, AcceptRequest, AckRequest, BeginRequest, CommitRequest, EmptyRequest, EpochRequest,
        ForgetRequest, OpenRequest, PrepareRequest, ReinstateRequest, Resolution, ResolveRequest, RetireRequest,
    },
};
pub use response::{
    cluster::{
        CALLER_HEADER, ClusterAnswer, HOPS_HEADER, Member, NOT_OWNER_HEADER, OWNER_HEADER, PARTITION_HEADER,
        PartitionOwner, PartitionState,
    },
    operator_enums::{ActKind, ChoiceKind, Standing, WaitsForKind},
    problem::{Code, PROBLEM_MEDIA_TYPE, Problem},
    status::{
        AuditItem, By, Choice, ConfigAnswer, ConfigItem, EventItem, Feed, Oldest, OverviewAnswer, ParticipantItem,
        Point, Preview, StuckItem, Subject, Totals, WaitsFor,
    },
    txn::{
        BatchAnswer, BatchResult, ClientItem, Decision, DecisionsAnswer, LastCommitted, List, ManyAnswer, OpenAnswer,
        ParticipantAnswer, ParticipantState, PreservedOutcome, PreserverAnswer, Txn, VersionAnswer,
    },
};
pub use store::{
    id::{Loads, MAX_PARTITIONS, StoreId},
    load_nonce::{KNOWN_HEADER, KnownStore, LOAD_HEADER, LoadNonce, STORE_HEADER},
};
pub use trace::{TRACE_HEADER, TraceError, TraceId, TraceParent};
pub use txn_state::{EndReason, Outcome, TxnState};
pub use value::{
    Labels, MAX_ANSWER_PAYLOAD_BYTES, MAX_LABEL_BYTES, MAX_LABELS, MAX_PARTICIPANTS, MAX_PAYLOAD_BYTES, MAX_TEXT_BYTES,
    MAX_TIMEOUT_MS, MAX_WAIT_MS, ParticipantSet, Payload, ShortText, TimeoutMs, ValueError, WallTime,
};
