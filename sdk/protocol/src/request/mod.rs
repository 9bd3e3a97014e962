//! Request bodies. An unknown field is rejected, and `null` is equivalent to an absent field.
//!
//! The coordinator parses and validates each body with [`decode_body`]. For a multi-client batch, it first tries
//! the single-pass parser in `batch_fast_path.rs`.

mod batch;
mod batch_fast_path;
mod check_back;
mod decode;
mod operator_actions;
mod transaction;

pub use self::{
    batch::{BatchItem, BatchOp, BatchRequest, MAX_BATCH_BYTES, MAX_BATCH_OPERATIONS, ManyItem, ManyRequest},
    check_back::CheckRequest,
    decode::{MAX_BODY_BYTES, RequestBody, decode_body},
    operator_actions::{AcceptRequest, ForgetRequest, ReinstateRequest, Resolution, ResolveRequest, RetireRequest},
    transaction::{
        AbortRequest, AckRequest, BeginRequest, CommitRequest, EmptyRequest, EpochRequest, OpenRequest, PrepareRequest,
    },
};
