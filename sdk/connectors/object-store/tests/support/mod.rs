//! Helpers that these tests share with the tests of the SDK's own sinks.
#![allow(dead_code, reason = "each test file uses its part")]

#[path = "../../../../tests/support/contract.rs"]
pub(crate) mod contract;
#[path = "../../../../tests/support/descriptors.rs"]
pub(crate) mod descriptors;
