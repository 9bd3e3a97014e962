//! The manual's links resolve and its commands work.
#![allow(clippy::unwrap_used, clippy::panic, reason = "test code")]

mod links;
mod page;
mod runbook;
mod walkthroughs;
