//! Planted ("seeded") defects: deliberate bugs that the tests must find. At most one is active at a time.
//!
//! A defect of the simulated disk, group commit loop or jobs is a branch in this crate. [`model_defect`] lists these,
//! and `faults.txt` records a random seed with which the simulation finds each.
//!
//! A defect of the product is a source edit, so that released code contains none:
//!
//! 1. `defects.toml` lists the edits, and [`source_edits`] applies them, each behind a switch.
//! 2. [`workspace_copy`] builds an edited copy of the workspace. There, `overlay/` replaces [`core_defect`] with a
//!    version that can activate the state machine's defects.
//! 3. [`search`] requires the simulation to find each defect of the state machine, and model checking to find some.
//! 4. [`named_tests`] requires each other defect to fail the test that `defects.toml` names for it.
//!
//! ```sh
//! # Check that every defect of the state machine is found
//! cargo run -p ratified-simulation -F programs --bin seeded -- test --test core_defects
//! # Print a table of the defects and what finds them
//! cargo run -p ratified-simulation -F programs --bin seeded -- \
//!     run -p ratified-simulation -F programs --bin switchboard
//! # Simulate one defect
//! cargo run -p ratified-simulation -F programs --bin seeded -- \
//!     run -p ratified-simulation -F programs --bin simulate -- --fault SharedN
//! # Check that every other defect fails its test
//! cargo run -p ratified-simulation -F programs --bin caught
//! ```

pub mod core_defect;
pub mod model_defect;
pub mod named_tests;
pub mod search;
pub mod source_edits;
pub mod workspace_copy;
