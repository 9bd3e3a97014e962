//! The ready-made sources that need no files.

mod channel;
mod memory;
mod paged;
mod wait;

pub use self::{
    channel::{ChannelError, ChannelSender, ChannelSource, Delivery, Receipt, channel},
    memory::MemorySource,
    paged::{Page, PagedPosition, PagedRecord, PagedSource, StreamPosition, StreamSource},
};
