//! Compiles a future once, however many functions await it.

use futures_util::future::BoxFuture;

/// An optimized build copies an `async fn`, with all that it awaits, into each codegen unit that polls it. The futures
/// that pass through here are polled in the unit of this module instead, and share one copy of their callees.
///
/// It allocates, so use it per commit or per batch, never per record.
#[inline(never)]
pub(crate) fn boxed<'a, T>(future: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(future)
}
