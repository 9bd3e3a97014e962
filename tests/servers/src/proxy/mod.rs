//! Proxies between a client and a server. All are built on [`Relay`], and run on their own threads.
//!
//! | Type | Use |
//! |---|---|
//! | [`Cutter`](crate::Cutter) | Cut or hold the bytes of any protocol |
//! | [`HttpProxy`] | Edit or record HTTP requests and responses |
//! | [`FaultProxy`] | Seeded faults for a coordinator process. For chosen faults, use `testkit::TestCoordinator` |
//! | [`Meter`] | Add latency, and count round trips or requests |
//! | [`Relay`] | Edit the frames of another protocol |

mod faults;
mod http;
mod message;
mod meter;
mod policy;
mod relay;

pub(crate) use self::relay::Connection;
pub use self::{
    faults::FaultProxy,
    http::HttpProxy,
    message::{Headers, Request, Response},
    meter::{Meter, Piece},
    policy::{Call, Fault, Policy, only, pass, seeded},
    relay::{Relay, Side},
};
