//! The keys of the records that a job keeps in its destination.
//!
//! ```text
//! claim_<store>_<epoch>_<token>   a process that may write
//! commit_<txn id>                 written before a transaction is published, or with it
//! done_<txn id>                   written once all its sinks have published it; empty
//! head_<epoch>_<number>_<token>   an epoch or the last commit of a job without a coordinator
//! ```

use std::fmt;

use ratified_protocol::TxnId;
use uuid::Uuid;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Claim {
    /// The coordinator's store. Copies of a state directory share it.
    pub(crate) store: Uuid,
    pub(crate) epoch: u64,
    pub(crate) token: u64,
}

impl Claim {
    /// Whether a process that has lost the claim `own` must yield to this one. A fenced owner's claim does not count.
    pub(crate) fn rivals(self, own: Self) -> bool {
        self != own && (self.store != own.store || self.epoch >= own.epoch)
    }

    /// Whether this claim is a successor's, which `own` must not replace. It may also come from a copy of the store.
    pub(crate) fn outranks(self, own: Self) -> bool {
        self.store == own.store && self.epoch > own.epoch
    }
}

/// The fields are in the order of precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Head {
    pub(crate) epoch: u64,
    /// The number of the next checkpoint. A record with 0 only requests the epoch, and is empty.
    pub(crate) number: u64,
    /// Identifies the process.
    pub(crate) token: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Claim(Claim),
    Commit(TxnId),
    Done(TxnId),
    Head(Head),
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Claim(Claim { store, epoch, token }) => write!(f, "claim_{}_{epoch}_{token:016x}", store.simple()),
            Self::Commit(txn) => write!(f, "commit_{txn}"),
            Self::Done(txn) => write!(f, "done_{txn}"),
            // A head sorts after the one that it replaces, so a listing in key order cannot miss both.
            Self::Head(Head { epoch, number, token }) => write!(f, "head_{epoch:020}_{number:020}_{token:016x}"),
        }
    }
}

impl Key {
    pub(crate) const PREFIXES: [&str; 2] = ["commit_", "done_"];

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let key = match *text.split('_').collect::<Vec<_>>() {
            ["claim", store, epoch, token] => Self::Claim(Claim {
                store: store.parse().ok()?,
                epoch: epoch.parse().ok()?,
                token: u64::from_str_radix(token, 16).ok()?,
            }),
            ["commit", txn] => Self::Commit(txn.parse().ok()?),
            ["done", txn] => Self::Done(txn.parse().ok()?),
            ["head", epoch, number, token] => Self::Head(Head {
                epoch: epoch.parse().ok()?,
                number: number.parse().ok()?,
                token: u64::from_str_radix(token, 16).ok()?,
            }),
            _ => return None,
        };
        (key.to_string() == text).then_some(key)
    }

    pub(crate) fn txn(self) -> Option<TxnId> {
        match self {
            Self::Claim(_) | Self::Head(_) => None,
            Self::Commit(txn) | Self::Done(txn) => Some(txn),
        }
    }
}
