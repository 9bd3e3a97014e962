//! Runs jobs and coordinators as real processes, and kills them, suspends them or makes their disks and clocks fail.
//!
//! * `crash_*` kill the coordinator or corrupt its store.
//! * `faults_*` and `retry_faults` inject storage, clock, scheduling and network faults.
//! * `catalogue_*` reproduce the cases of tests/failure-cases.md.
//! * `backup_*` follow the manual's backup, restore and migration procedures.
//! * `participants` kills the participants of a shared transaction.
//! * `outside` and `feed_alerts` check the deployment files in examples/deploy.
//! * `dashboard` and `ratify` test the operator's tools.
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
