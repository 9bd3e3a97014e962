//! The coordinator's diagnostic log on stderr.
//!
//! 1. The coordinator emits a `tracing` event for each durable change of state (`state_changes.rs`).
//! 2. A subscriber formats the event as text or JSON (`subscriber.rs`), and escapes text from callers (`escape.rs`).
//! 3. The line enters a bounded queue (`queue.rs`), from which a thread writes it to stderr (`stderr.rs`).
//!
//! Logging never blocks a request. Lines beyond `max_log_queue_bytes` are dropped and counted, and a killed process
//! loses its last lines.

mod escape;
mod queue;
mod state_changes;
mod stderr;
mod subscriber;

pub use escape::LogFormat;
pub(crate) use queue::dropped_lines;
pub(crate) use state_changes::{check_result, operator_action, ownership_change, transition};
pub use stderr::{flush_log, log_to_stderr, print_to_stderr};
