//! Checks at startup that etcd evaluates compares. Fencing depends on them.
//!
//! A compare is a condition of an etcd transaction. Each write to a partition has one that fences a previous owner.

use crate::{
    etcd::{Compare, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    schema::Keys,
};

/// Sends a compare that must fail, as a node's first request. It requires the existence of a key that never exists.
///
/// If etcd, or a proxy in front of it, ignored compares that it does not understand, it would apply the writes of
/// fenced owners.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ProbeCompares(pub Keys);

impl Machine for ProbeCompares {
    type Done = ();

    fn command(&self) -> Txn {
        // This is the bare prefix and a slash, which no cluster uses as a key.
        let absent_key = self.0.all().from;
        let compares = vec![Compare::Present(absent_key.clone())];
        Txn { compares, then: Vec::new(), otherwise: vec![Op::get(absent_key)] }
    }

    fn handle_response(&mut self, response: TxnResponse) -> Result<Progress<()>, MachineError> {
        if response.succeeded {
            return Err(MachineError::Rejected(
                "transaction compares are ignored; connect to etcd without the proxy".to_owned(),
            ));
        }
        Ok(Progress::Done(()))
    }
}
