//! Whole jobs and coordinators as processes, which are killed, stopped and starved.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a failure here is a failed test"
)]

mod backup_drill;
mod backup_state_dir;
mod catalogue_coordinator;
mod catalogue_jobs;
mod catalogue_sdk;
mod crash_coordinator;
mod crash_store;
mod dashboard;
mod faults_clock;
mod faults_job;
mod faults_load;
mod faults_pipeline;
mod faults_stop;
mod faults_storage;
mod feed_alerts;
mod outside;
mod participants;
mod ratify;
mod retry_faults;
