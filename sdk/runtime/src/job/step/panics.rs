//! Turns the panic of a user's function into a failure of its input.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
};

use crate::error::Cause;

pub(super) fn cause_of(payload: Box<dyn Any + Send>) -> Cause {
    let text = payload.downcast_ref::<&str>().copied().or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    Cause::new(format!("a step panicked: {}", text.unwrap_or("no message")))
}

/// The attempt ends after a panic, and its state is never committed.
#[inline]
pub(super) fn catch<T>(call: impl FnOnce() -> T) -> Result<T, Cause> {
    catch_unwind(AssertUnwindSafe(call)).map_err(cause_of)
}
