//! The listings. Each shows only what the caller has permission to see, and scans a bounded number of entries per step.

mod audit;
mod clients;
mod outcomes;
mod participants;
mod transactions;
