//! TODO

pub mod api_client;
pub mod engine_job;
pub mod participant;
pub mod self_checkpointing_job;
