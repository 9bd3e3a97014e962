//! Records the errors that a row type creates. An untagged enum discards those of its variants, so its result lacks
//! them.

use std::cell::RefCell;

#[derive(Debug, PartialEq, Eq)]
pub(in super::super) enum Event {
    MissingField(&'static str),
    DuplicateField,
    UnknownField,
    Invalid(String),
}

thread_local! {
    // serde creates errors through functions without a receiver, so there is no other place for this.
    static EVENTS: RefCell<Option<Vec<Event>>> = const { RefCell::new(None) };
}

/// Does nothing outside [`capture`].
pub(in super::super) fn record(event: impl FnOnce() -> Event) {
    EVENTS.with_borrow_mut(|events| {
        if let Some(events) = events {
            events.push(event());
        }
    });
}

pub(super) fn capture(deserialize: impl FnOnce()) -> Vec<Event> {
    EVENTS.set(Some(Vec::new()));
    deserialize();
    EVENTS.take().unwrap_or_default()
}
