//! A small client for Pulsar's binary protocol.
//!
//! Nothing here reconnects or resends. After an error, the owner of a producer or consumer drops it and starts again
//! from a known state, so no message is repeated behind its back.
//!
//! Only the message types come from `magnetar-proto`. This client sends each transaction command to the broker that
//! hosts the transaction's coordinator, and keeps the broker's error codes. `magnetar-driver` 1.7.4 does neither, and
//! the `pulsar` crate has no transactions.

mod access;
pub(crate) mod batch;
mod client;
mod connection;
mod consumer;
mod frame;
mod producer;
mod routes;
mod schemas;
mod transactions;

pub(crate) use self::{
    client::{Client, retrying},
    consumer::{Bounds, Consumer, Entry},
    producer::{Producer, Receipt},
    transactions::{Coordinators, TxnId},
};

/// A command of this type, in this field of `BaseCommand`.
macro_rules! command {
    ($kind:ident, $field:ident: $command:expr) => {
        magnetar_proto::pb::BaseCommand {
            r#type: magnetar_proto::pb::base_command::Type::$kind.into(),
            $field: Some($command),
            ..Default::default()
        }
    };
}
use command;
