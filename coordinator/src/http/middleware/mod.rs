//! Checks that run before a handler. `dispatch.rs` calls them in a fixed order.
//!
//! - `origin.rs`: rejects cross-origin requests and unknown host names.
//! - `permissions.rs`: authenticates the caller and checks its permissions.
//! - `forwarded.rs`: identifies the original caller of a request that another coordinator forwarded.
//! - `trace_context.rs`: reads the caller's trace, and records the request's span.
//! - `known_store.rs`: reads which store the caller expects.
//! - `body.rs`: reads the body within its limits.

pub(super) mod body;
pub(super) mod forwarded;
pub(super) mod known_store;
pub(super) mod origin;
pub(super) mod permissions;
pub(super) mod trace_context;
