//! Names of earlier releases.

use crate::machine::StateMachine;

/// The former name of [`StateMachine`].
#[deprecated(since = "0.2.0", note = "use `StateMachine`")]
pub type Engine = StateMachine;
