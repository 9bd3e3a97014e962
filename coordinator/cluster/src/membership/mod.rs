//! How a coordinator process, or *node*, joins the cluster and learns its state.
//!
//! 1. Check that etcd evaluates the conditions of transactions, on which fencing depends (`probe.rs`).
//! 2. Create the cluster's metadata, or read it if it exists (`bootstrap.rs`).
//! 3. Register under an etcd lease (`register.rs`). The node is a *member* until that lease expires.
//! 4. Poll the metadata, the members and the owner of each partition. Each poll returns a [`View`] (`view.rs`).
//!
//! A node that finds etcd restored from a snapshot halts the cluster (`set_state.rs`). These operations do no I/O:
//! `command` returns the next etcd transaction to send, and `handle_response` takes the response.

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
