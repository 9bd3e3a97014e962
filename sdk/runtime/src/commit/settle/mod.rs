//! The folder `settle`.

mod coordinator;
mod head_fencing;
mod head_log;
mod heads;
mod requests;

pub(crate) use self::{
    coordinator::Coordinator,
    head_log::{HeadLog, Outcomes, Recorded, heads_in, restored},
    heads::HeadRecords,
    requests::{
        LOOKUP_TIMEOUT, client_item, commit_without_output, complete_unfinished, find_owner, list_transactions, whole,
    },
};
