//! The PostgreSQL sink and source against a real server.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

mod administrator;
mod bad_input;
mod claims;
mod commit_errors;
mod connections;
mod contract;
mod costs;
mod decision_row;
mod deploys;
mod direct;
mod faults;
mod fencing;
mod late_rows;
mod markers;
mod moves;
mod operator;
mod orphans;
mod permissions;
mod positions;
mod records;
mod relocation;
mod replaced;
mod setup;
mod silence;
mod site;
mod source;
