//! How a coordinator joins the cluster and learns its state.
//!
//! 1. Check that etcd evaluates compares (`probe.rs`).
//! 2. Create the cluster's metadata, or read it if it exists (`bootstrap.rs`).
//! 3. Register as a member, under an etcd lease (`register.rs`).
//! 4. Poll the metadata, the members and the claims. Each poll returns a [`View`] (`view.rs`).
//!
//! A node that finds etcd restored from a snapshot halts the cluster (`set_state.rs`).
//!
//! A coordinator process is a *node*, and a registered node is a *member*. A partition's *claim* is the etcd value that
//! names its owner. It changes with every change of owner.

mod bootstrap;
mod probe;
mod register;
mod set_state;
mod view;

pub use self::{
    bootstrap::BootstrapCluster,
    probe::ProbeCompares,
    register::RegisterMember,
    set_state::SetState,
    view::{ReadView, View},
};
