//! A small client for Pulsar's binary protocol.
//!
//! Nothing here reconnects or resends. After an error, the owner of a producer or consumer drops it and starts again from
//! a known state, so no message is repeated behind its back.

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
