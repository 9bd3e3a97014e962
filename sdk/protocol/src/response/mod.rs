//! Response bodies, including the error response [`Problem`].
//!
//! Responses can grow between releases, so a reader accepts unknown fields and enum values. Each struct is
//! `non_exhaustive`: its constructor takes the required fields, and the caller then sets the optional ones.
//!
//! A type whose name ends in `Response` is a whole response. One that ends in `Item` is an entry of a listing or a
//! feed.

mod batch;
mod check_back;
mod client;
mod cluster;
mod operator_actions;
mod operator_enums;
mod paging;
mod participant;
mod preserver;
mod problem;
mod status;
mod stuck;
mod txn;

pub use self::{
    batch::{BatchResponse, BatchResult, ManyResponse},
    check_back::{Check, CheckBackState, ChecksResponse},
    client::{ClientItem, LastCommitted, OpenResponse},
    cluster::{ClusterResponse, Member, PartitionOwner, PartitionState},
    operator_actions::{AuditActor, AuditItem, Preview, Subject},
    operator_enums::{ChoiceKind, OperatorActionKind, SubjectState, WaitsForKind},
    paging::{Feed, List},
    participant::{Decision, DecisionsResponse, ParticipantItem, ParticipantResponse},
    preserver::{PreservedOutcome, PreserverResponse},
    problem::{Code, PROBLEM_MEDIA_TYPE, Problem},
    status::{ConfigItem, ConfigResponse, Oldest, OverviewResponse, Point, Totals, VersionResponse},
    stuck::{Choice, StuckItem, WaitsFor},
    txn::{EventItem, ParticipantState, Txn},
};
