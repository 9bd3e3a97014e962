//! The folder `destination`.

mod retry;
mod status;

pub(crate) use self::{
    retry::{sink_call, until_sink_settles},
    status::Status,
};
