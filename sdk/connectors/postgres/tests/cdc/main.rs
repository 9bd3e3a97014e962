//! Change capture and mirroring against real servers.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

mod postgres {
    mod commands;
    mod ddl;
    mod documents;
    mod failures;
    mod filters;
    mod migrations;
    mod mirror;
    mod reader;
    mod records;
    mod servers;
    mod setup;
    mod silence;
    mod stream;
}
