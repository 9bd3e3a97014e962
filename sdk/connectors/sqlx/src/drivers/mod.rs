//! The built-in drivers.

#[cfg(feature = "deadpool-postgres")]
mod deadpool;
#[cfg(any(feature = "sqlx08-mysql", feature = "sqlx08-postgres"))]
mod sqlx08;
#[cfg(feature = "sqlx")]
pub(crate) mod sqlx09;
#[cfg(any(feature = "sqlx", feature = "sqlx08-mysql", feature = "sqlx08-postgres"))]
mod sqlx_common;
#[cfg(feature = "tokio-postgres")]
pub(crate) mod tokio_client;
#[cfg(any(feature = "deadpool-postgres", feature = "tokio-postgres"))]
mod tokio_common;
