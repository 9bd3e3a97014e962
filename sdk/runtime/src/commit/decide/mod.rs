//! The runtime's decisions, without I/O: which clients are opened, what `open` does with what it finds, what is committed at
//! which notification and in which order, what follows from an answer, where a job that checkpoints itself goes on. The
//! runtime carries out what they say; a simulation may drive them with nothing real around them.

mod answers;
mod barriers;
mod clients;
mod direct;
mod ending;
mod history;
mod left;
mod open;
mod progress;

pub(crate) use self::history::check_history;
pub use self::{
    answers::{KeptAlive, of_abort, of_ack, of_client, of_keep_alive, of_look_up, of_txn},
    barriers::Barriers,
    clients::{RUN_LABEL, ToRaise, newest_of, of_sink, to_raise, unfinished_of},
    direct::{Settlement, settlement},
    ending::{Acked, Course, Endings},
    left::{Staged, Unclaimed, staged, unclaimed},
    open::{
        Command, Findings, Found, Key, Labelled, MAX_LOOKS, OwnedClient, Rules, Share, check_restore, check_sink,
        given_up, plan,
    },
    progress::Progress,
};
