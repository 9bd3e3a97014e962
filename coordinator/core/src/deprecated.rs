//! Names of earlier releases.

use crate::{Answer, AuditRecord, Key, Restoration, Uptime};

use crate::machine::StateMachine;

/// The former name of [`StateMachine`].
#[deprecated(since = "0.2.0", note = "use `StateMachine`")]
pub type Engine = StateMachine;

#[cfg_attr(not(released_paths), doc(hidden))]
pub use crate::{
    CheckBackEvent as Checked, OperatorAction as Act, OperatorRequest as Operate, check_invariants as check_all,
    describe_retirement as means_of_retiring,
};

impl Answer {
    /// The former name of [`Self::is_final`].
    #[deprecated(since = "0.8.0", note = "use `is_final`")]
    pub fn is_lasting(&self) -> bool {
        self.is_final()
    }
}

impl StateMachine {
    /// The former name of [`Self::set_low_on_space`].
    #[deprecated(since = "0.8.0", note = "use `set_low_on_space`")]
    pub const fn set_short_of_room(&mut self, is_short: bool) {
        self.set_low_on_space(is_short)
    }

    /// The former name of [`Self::dirty_keys`].
    #[deprecated(since = "0.8.0", note = "use `dirty_keys`")]
    pub fn touched(&self) -> impl Iterator<Item = &Key> {
        self.dirty_keys()
    }

    /// The former name of [`Self::dirty_key_count`].
    #[deprecated(since = "0.8.0", note = "use `dirty_key_count`")]
    pub fn touched_keys(&self) -> usize {
        self.dirty_key_count()
    }
}

impl Restoration {
    /// The former name of [`Self::audit_record`].
    #[deprecated(since = "0.8.0", note = "use `audit_record`")]
    pub fn act(&self, uptime: Uptime, clients: u64) -> AuditRecord {
        self.audit_record(uptime, clients)
    }
}
