//! Checks at startup that etcd evaluates compares. Fencing depends on them.

use crate::{
    etcd::{Compare, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    schema::Keys,
};

/// What every node asks before anything else: a compare that cannot hold. An etcd, or something before it, that passes
/// over compares it does not know would let every write land.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ProbeCompares(pub Keys);

impl Machine for ProbeCompares {
    type Done = ();

    fn command(&self) -> Txn {
        // No cluster has a key that ends so.
        let nothing = self.0.all().from;
        let probes = vec![Compare::Present(nothing.clone())];
        Txn { compares: probes, then: Vec::new(), otherwise: vec![Op::get(nothing)] }
    }

    fn answer(&mut self, answer: TxnResponse) -> Result<Progress<()>, MachineError> {
        if answer.succeeded {
            return Err(MachineError::Refused(
                "transaction compares are ignored; connect to etcd without the proxy".to_owned(),
            ));
        }
        Ok(Progress::Done(()))
    }
}
