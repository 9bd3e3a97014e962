//! The simulated system. Its coordinator nodes run the real etcd operations of `ratified-cluster`. Everything around
//! them is a model.
//!
//! - `simulation.rs`: the event loop, which holds etcd, the nodes and the users.
//! - `user.rs`: the workload.
//! - `request.rs`: a request's route to the owners of its partitions.
//! - `node.rs`: a coordinator, which polls the cluster and claims, loads and releases partitions.
//! - `ownership_term.rs`: one partition at its owner, from the load until it is released or lost.
//! - `state_machine.rs`: a small stand-in for the coordinator's state machine.
//! - `task.rs`: a running operation, such as an append, and its request to etcd.

pub(crate) mod node;
mod ownership_term;
pub(crate) mod request;
pub(crate) mod simulation;
pub(crate) mod state_machine;
pub(crate) mod task;
pub(crate) mod user;
