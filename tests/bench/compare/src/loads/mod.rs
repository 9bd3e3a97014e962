//! Loads of files by the program `load` and by its peers. Each run checks its output with an independent reader.

mod files;
mod inputs;
mod postgres;

pub use self::{
    files::Files,
    inputs::{Flaw, Input, Shape},
    postgres::Tables,
};
