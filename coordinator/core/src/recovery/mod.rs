//! TODO

mod load;
mod load_history;
mod migration;
mod restore;
mod validation;

pub use self::{
    load::{Recovery, RecoveryError},
    load_history::LoadHistory,
    migration::StorePart,
    restore::{LineageFull, Restoration},
};
