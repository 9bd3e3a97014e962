//! Programs that use the features of 0.7.0.

mod client;
mod driver;
mod parking;
mod sql;

#[tokio::main]
async fn main() -> Result<(), ratified::BoxError> {
    match std::env::args().nth(1).as_deref() {
        Some("client") => client::check(false).await,
        Some("repeating-client") => client::check(true).await,
        Some("driver") => driver::run().await?,
        Some("parking") => parking::run().await?,
        Some("sql") => sql::run().await?,
        _ => return Err("usage: features client|repeating-client|driver|parking|sql".into()),
    }
    Ok(())
}
