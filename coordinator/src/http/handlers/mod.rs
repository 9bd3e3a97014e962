//! Turns validated requests into requests for the state machine, and their results into responses.
//!
//! Most files parse the requests of one subject. `submit.rs` queues a parsed request for the writer and builds the
//! response. `server_info.rs`, `monitoring.rs` and `backup.rs` serve the endpoints that are more than a state machine
//! request, or need none.
//!
//! The *writer* is the thread that applies a partition's requests to its state machine and makes the changes durable.

pub(super) mod backup;
pub(super) mod batch;
pub(super) mod check_back;
pub(super) mod clients;
pub(super) mod monitoring;
pub(super) mod operators;
pub(super) mod participants;
pub(super) mod preserver;
pub(super) mod server_info;
pub(super) mod submit;
pub(super) mod transactions;
