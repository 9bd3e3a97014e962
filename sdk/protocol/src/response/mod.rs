//! Response bodies, including the error response [`Problem`].
//!
//! Responses can grow between releases, so a reader accepts unknown fields and enum values. Each struct is
//! `non_exhaustive`: its constructor takes the required fields, and the caller then sets the optional ones.
//!
//! A type whose name ends in `Answer` is a whole response. One that ends in `Item` is an entry of a listing or a feed.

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
    batch::{BatchAnswer, BatchResult, ManyAnswer},
    check_back::{Check, CheckBackState, ChecksAnswer},
    client::{ClientItem, LastCommitted, OpenAnswer},
    cluster::{ClusterAnswer, Member, PartitionOwner, PartitionState},
    operator_actions::{AuditActor, AuditItem, Preview, Subject},
    operator_enums::{ChoiceKind, OperatorActionKind, SubjectState, WaitsForKind},
    paging::{Feed, List},
    participant::{Decision, DecisionsAnswer, ParticipantAnswer, ParticipantItem},
    preserver::{PreservedOutcome, PreserverAnswer},
    problem::{Code, PROBLEM_MEDIA_TYPE, Problem},
    status::{ConfigAnswer, ConfigItem, Oldest, OverviewAnswer, Point, Totals, VersionAnswer},
    stuck::{Choice, StuckItem, WaitsFor},
    txn::{EventItem, ParticipantState, Txn},
};
