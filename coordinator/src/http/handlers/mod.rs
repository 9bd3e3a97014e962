//! Turns validated requests into requests for the state machine, and their results into responses.
//!
//! Most files parse the requests of one subject. `submit.rs` queues a parsed request for the thread that runs the state
//! machine, and builds the response.
//!
//! Three files serve their endpoints themselves: `server_info.rs`, `monitoring.rs` and `backup.rs`.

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
