//! A test of the handler, and one in which the real job meets a failing API and loses its database connection.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use axum::extract::RawQuery;
use ratified::{
    job::{Command, CommandOptions, SeekTarget},
    testkit::check_handler,
};
use ratified_servers::Postgres;

use super::*;

#[tokio::test]
async fn the_handler_depends_only_on_its_payments() -> anyhow::Result<()> {
    let database = Postgres::start();
    database.sql(include_str!("../schema.sql"));
    let pool = PgPool::connect(&database.url()).await?;
    // Customers repeat, and the overflow is a dead letter.
    let samples = [("ada", 1), ("bob", 20), ("ada", 300), ("bob", i64::MAX), ("bob", -5)];
    check_handler(samples.map(|(name, cents)| Payment { customer: name.to_owned(), cents }), || balances(&pool))
        .reset(|| sqlx::query("TRUNCATE balances").execute(&pool))
        .read(|| sqlx::query_as::<_, (String, i64)>("SELECT * FROM balances ORDER BY customer").fetch_all(&pool))
        .await?;
    Ok(())
}

/// Ends the session that books the second payment, once. A rollback does not undo `nextval`.
const LOSE_CONNECTION: &str = "
    CREATE SEQUENCE bookings;
    CREATE FUNCTION lose() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        IF nextval('bookings') = 2 THEN PERFORM pg_terminate_backend(pg_backend_pid()); END IF;
        RETURN NEW;
    END $$;
    CREATE TRIGGER lose BEFORE INSERT ON balances FOR EACH ROW EXECUTE FUNCTION lose()";

/// Has two pages, and fails two of every three requests.
async fn payments(State(requests): State<Arc<AtomicUsize>>, RawQuery(query): RawQuery) -> axum::response::Response {
    use axum::response::IntoResponse as _;

    let payment = |cents: Value| json!({"customer": "ada", "cents": cents});
    let page = match (requests.fetch_add(1, Ordering::SeqCst) % 3, query.as_deref().unwrap_or_default()) {
        (0, _) => return (StatusCode::TOO_MANY_REQUESTS, [("retry-after", "0")]).into_response(),
        (1, _) => return StatusCode::BAD_GATEWAY.into_response(),
        (_, "") => json!({"items": [payment(1.into()), payment(20.into())], "next": "b"}),
        _ => json!({"items": [payment("many".into()), payment(300.into())], "next": null}),
    };
    Json(page).into_response()
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_book_each_payment_once() -> anyhow::Result<()> {
    let database = Postgres::start();
    database.sql(include_str!("../schema.sql"));
    database.sql(LOSE_CONNECTION);
    let pool = PgPool::connect(&database.url()).await?;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let url: Url = format!("http://{}/", listener.local_addr()?).parse()?;
    tokio::spawn(
        axum::serve(listener, Router::new().route("/", get(payments)).with_state(Arc::default())).into_future(),
    );

    ratified::install_tls_provider();
    let http = Client::builder().no_proxy().build()?;
    job(&pool, http.clone(), url.clone()).execute(Command::Seek(SeekTarget::Start), CommandOptions::default()).await?;
    let job = job(&pool, http, url).stop_on_signals(false);
    let stop = job.stop_handle();
    let watch = async {
        while database.sql("SELECT count(*) FROM balances WHERE cents >= 300") == "0" {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        stop.stop();
        Ok(())
    };
    tokio::try_join!(job.run(), watch)?;

    assert_eq!(database.sql("SELECT * FROM balances"), "ada|321");
    assert_eq!(database.sql("SELECT content::jsonb ->> 'cents' FROM rejects"), "many");
    assert_eq!(database.sql("SELECT last_value > 3 FROM bookings"), "t", "the handler has run again");
    Ok(())
}
