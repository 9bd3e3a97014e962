//! Checks that run before a handler. `dispatch.rs` calls them, and lists their order.

pub(super) mod body;
pub(super) mod forwarded;
pub(super) mod known_store;
pub(super) mod origin;
pub(super) mod permissions;
pub(super) mod trace_context;
