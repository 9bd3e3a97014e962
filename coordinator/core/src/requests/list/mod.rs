//! TODO

mod audit;
mod clients;
mod outcomes;
mod participants;
mod transactions;
