//! Kafka topics against real brokers.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

mod claims;
mod commands;
mod commit_record;
mod continuity;
mod contract;
mod damage;
mod debezium;
mod direct;
mod documents;
mod exit;
mod failover;
mod faults;
mod group;
mod hosted;
mod job;
mod late_end;
mod leftovers;
mod login;
mod markers;
mod meeting;
mod moving;
mod refusals;
mod registry;
mod relays;
mod remedies;
mod replacing;
mod replays;
mod rows;
mod scaling;
mod sharing;
mod site;
mod source;
mod standby;
mod starts;
mod topics;
