//! Connections to PostgreSQL. This crate is internal to the SQL sinks and `ratified-coordinator`.
//!
//! Without the feature `client`, it has only the rules that apply to every driver.

#[cfg(feature = "client")]
mod address;
#[cfg(feature = "client")]
mod connection;
#[cfg(feature = "client")]
mod diagnosis;
#[cfg(feature = "client")]
mod hosts;
#[cfg(feature = "client")]
mod passfile;
mod rules;
#[cfg(feature = "client")]
mod sql;
#[cfg(feature = "client")]
mod tls;
#[cfg(feature = "client")]
mod url;

pub use self::rules::{COCKROACH_DB, SetupError, is_gateway_error};
#[cfg(feature = "client")]
pub use self::{
    address::{DEFAULT_PORT, address},
    connection::{Connected, cancel, connect},
    diagnosis::{describe, is_gateway_outage, with_causes},
    hosts::{Candidate, DEFAULT_CONNECT_TIMEOUT, candidates, set_network_defaults},
    passfile::read_passfile,
    sql::{identifier, literal, qualified},
    tls::TlsFiles,
    url::{Parsed, UrlError, parse, variable},
};
