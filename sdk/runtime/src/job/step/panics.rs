//! Turns the panic of a user's function into a failure of its input.

use std::{
    any::Any,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{Mutex, PoisonError},
};

use crate::error::Cause;

type Payload = Box<dyn Any + Send>;

struct Panicked {
    message: String,
    payload: Mutex<Option<Payload>>,
}

impl fmt::Display for Panicked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a step panicked: {}", self.message)
    }
}

impl fmt::Debug for Panicked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Panicked {}

pub(super) fn cause_of(payload: Payload) -> Cause {
    let text = payload.downcast_ref::<&str>().copied().or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    let message = text.unwrap_or("no message").to_owned();
    Cause::new(Panicked { message, payload: Mutex::new(Some(payload)) })
}

/// The attempt ends after a panic, and its state is never committed.
#[inline]
pub(super) fn catch<T>(call: impl FnOnce() -> T) -> Result<T, Cause> {
    catch_unwind(AssertUnwindSafe(call)).map_err(cause_of)
}

/// Continues the panic that this cause stands for, if any.
pub(in crate::job) fn resume_panic(cause: &Cause) {
    let panicked = cause.as_error().downcast_ref::<Panicked>();
    if let Some(payload) = panicked.and_then(|one| one.payload.lock().unwrap_or_else(PoisonError::into_inner).take()) {
        resume_unwind(payload);
    }
}
