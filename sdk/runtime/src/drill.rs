//! Lets connector crates follow this crate's feature `drill`.
//!
//! `ratified` cannot forward the feature to them. Cargo adds every crate that a weak feature (`crate?/feature`) names
//! to the lock file, so a program with `testkit` would have to resolve the dependencies of all connectors.

/// Compiles the items only with the feature `drill`.
#[cfg(feature = "drill")]
#[macro_export]
macro_rules! if_drill {
    ($($item:tt)*) => { $($item)* };
}

/// Compiles the items only with the feature `drill`.
#[cfg(not(feature = "drill"))]
#[macro_export]
macro_rules! if_drill {
    ($($item:tt)*) => {};
}
