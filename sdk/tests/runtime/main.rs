//! The SDK's runtimes, participants and client against a coordinator in this process.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a failure here is a failed test"
)]

#[path = "../support/mod.rs"]
mod support;

mod authorities;
mod backups;
mod batching;
mod boundaries;
mod budget;
mod builder;
mod channel;
mod chaos;
mod commands;
mod confirmations;
mod continuity;
mod dead_letters;
mod defaults;
mod deliveries;
mod deploys;
mod development;
mod direct;
mod diskless;
mod engine;
mod engine_continuity;
mod feeds;
mod fencing;
mod file_sink;
mod files;
mod forgotten;
mod half;
mod interleavings;
mod job;
mod job_lists;
mod latency;
mod library;
mod logs;
mod messages;
mod network;
mod open_errors;
mod operators;
mod own_loop;
mod paged;
mod parking;
mod participant;
mod pause;
mod permissions;
mod pipeline;
mod positions;
mod private_state;
mod recovery;
mod redrives;
mod remedies;
mod rescaling;
mod restored;
mod service;
mod signals;
mod skips;
mod split;
mod stalls;
mod standby;
mod state;
mod steps;
mod streams;
mod supervision;
mod timers;
mod topic;
mod topic_gaps;
mod unlisted_commits;
mod urls;
mod without_proc;
