//! The hand-written loops for clean input.

use std::iter;

use deadpool_postgres::tokio_postgres::{self, NoTls};
use futures_util::TryStreamExt as _;
use ratified::BoxError;
use tokio_tungstenite::connect_async;

use crate::{
    Payment,
    drivers::{Call, Statements},
    input::{Input, Line, Offsets},
    work,
};

const MAX_READY_MESSAGES: usize = 5000;
const INSERT: &str = "\
    WITH saved AS (\
        UPDATE offsets SET next_offset = moved_to FROM unnest($1::int4[], $2::int8[]) AS moves (moved, moved_to) \
        WHERE part = moved) \
    INSERT INTO payments SELECT * FROM unnest($3::int8[], $4::int8[], $5::int8[], $6::text[], $7::int8[], $8::text[])";

fn parse(lines: impl IntoIterator<Item = Result<Line, BoxError>>) -> Call {
    let mut payments = Vec::new();
    let mut offsets = Offsets::new();
    for line in lines {
        let line = line?;
        payments.push(serde_json::from_str(&line.text)?);
        offsets.insert(line.partition, line.next_offset);
    }
    Ok((payments, offsets))
}

pub(crate) async fn backlog(
    pool: &impl Statements,
    input: &str,
    per_commit: usize,
    per_call: usize,
) -> Result<(), BoxError> {
    let mut lines = Input::open(input)?.peekable();
    while lines.peek().is_some() {
        let mut lines = lines.by_ref().take(per_commit);
        let calls = iter::repeat_with(|| parse(lines.by_ref().take(per_call)));
        pool.by_hand(calls.take_while(|call| !call.as_ref().is_ok_and(|(payments, _)| payments.is_empty()))).await?;
    }
    work::print(0);
    Ok(())
}

/// Commits the lines that are ready, with one statement for their payments.
pub(crate) async fn follow(pool: &impl Statements, input: &str) -> Result<(), BoxError> {
    let mut input = Input::open(input)?;
    loop {
        let lines = input.wait_for_lines().await?;
        pool.by_hand(iter::once(parse(lines.into_iter().map(Ok)))).await?;
    }
}

/// Inserts the lines that are ready and saves their offsets, in one prepared statement.
pub(crate) async fn follow_into_table(url: &str, input: &str) -> Result<(), BoxError> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    let insert = client.prepare(INSERT).await?;
    let mut input = Input::open(input)?;
    loop {
        let (payments, offsets) = parse(input.wait_for_lines().await?.into_iter().map(Ok))?;
        let (partitions, offsets): (Vec<i32>, Vec<i64>) = offsets.into_iter().unzip();
        let numbers = |field: fn(&Payment) -> i64| Vec::from_iter(payments.iter().map(field));
        let texts = |field: fn(&Payment) -> &str| Vec::from_iter(payments.iter().map(field));
        let ids = numbers(|payment| payment.id);
        let accounts = numbers(|payment| payment.account);
        let cents = numbers(|payment| payment.cents);
        let currencies = texts(|payment| &payment.currency);
        let times = numbers(|payment| payment.paid_at_ms);
        let references = texts(|payment| &payment.reference);
        client
            .execute(&insert, &[&partitions, &offsets, &ids, &accounts, &cents, &currencies, &times, &references])
            .await?;
    }
}

/// Commits the messages that are ready. It waits on the socket, and does not poll.
pub(crate) async fn websocket(pool: &impl Statements, url: &str, is_batch: bool) -> Result<(), BoxError> {
    let messages = connect_async(url).await?.0.try_take_while(|message| std::future::ready(Ok(!message.is_close())));
    let mut chunks = messages.try_ready_chunks(MAX_READY_MESSAGES);
    while let Some(ready) = chunks.try_next().await? {
        let calls = ready.chunks(if is_batch { MAX_READY_MESSAGES } else { 1 }).map(|messages| {
            let payments = messages.iter().map(|message| Ok(serde_json::from_str(message.to_text()?)?));
            let payments = payments.collect::<Result<Vec<Payment>, BoxError>>()?;
            let offsets = payments.last().map(|payment| (0, payment.id)).into_iter().collect();
            Ok((payments, offsets))
        });
        pool.by_hand(calls).await?;
    }
    Ok(())
}
