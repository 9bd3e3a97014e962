//! Runs the program as a user would: a first run, a second run, a growing input and invalid arguments.
//!
//! The expected sums were computed with `awk` from examples/data/transactions.csv.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "test code")]

use std::fs;

use ratified_servers::{
    Postgres,
    program::{numbers, run, text},
};

const ORDERS: &str = env!("CARGO_BIN_EXE_orders");
const EXTRACT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../data/transactions.csv");
const SUMS: &str = "SELECT count(*), sum(items), sum(sales_cents), sum(retail_disc_cents), sum(coupon_disc_cents), \
     sum(coupon_match_disc_cents) FROM orders.basket";

/// Returns a row of the printed summary: the amount that was read, the one in PostgreSQL and the one in the store.
fn amounts<'a>(printed: &'a str, name: &str) -> Vec<&'a str> {
    let line = printed.lines().find(|line| line.starts_with(name)).unwrap_or_else(|| panic!("no {name} in\n{printed}"));
    line[name.len()..].split_whitespace().collect()
}

#[test]
fn sample_reaches_both_destinations_and_a_second_run_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let server = Postgres::start();
    let url = server.url();
    let args = ["--postgres", &url, "--store", "store", "--data-dir", "data", "--checkpoint-baskets", "50"];
    let runs = [
        (&["--first-start"][..], "started at the beginning\ncommitted 5 transactions"),
        (&[], "resumed after line 2001\ncommitted 0"),
    ];
    for (flags, summary) in runs {
        let output = run(ORDERS, dir.path(), &[&args, flags].concat());
        let printed = text(&output);
        assert_eq!(output.status.code(), Some(0), "{printed}");
        assert!(printed.contains(summary), "{printed}");
        assert_eq!(numbers(&printed, "rows in"), [2000]);
        assert_eq!(numbers(&printed, "baskets"), [202, 202]);
        assert_eq!(numbers(&printed, "items"), [2000; 3]);
        assert_eq!(amounts(&printed, "sales"), ["5766.73"; 3]);
        assert_eq!(amounts(&printed, "discounts of the shop"), ["1095.67"; 3]);
        assert_eq!(amounts(&printed, "discounts of coupons"), ["15.05"; 3]);
        assert_eq!(amounts(&printed, "matched coupons"), ["1.65"; 3]);
        assert_eq!(server.sql(SUMS), "202|2000|576673|109567|1505|165");
        let basket = "SELECT household_id, store_id, week, bought_at, first_line, items, quantity, sales_cents \
             FROM orders.basket WHERE basket_id = 31198640134";
        assert_eq!(server.sql(basket), "1873|361|1|2017-01-01 13:47:20|23|6|6|1092");
    }
    assert_eq!(fs::read_dir(dir.path().join("store/items")).unwrap().count(), 5, "a file per transaction");
}

#[test]
fn invalid_rows_are_rejected_with_their_line_and_the_input_may_grow() {
    let dir = tempfile::tempdir().unwrap();
    let server = Postgres::start();
    let url = server.url();
    let args = ["--input", "in.csv", "--postgres", &url, "--store", "store", "--data-dir", "data"];
    let extract = fs::read_to_string(EXTRACT).unwrap();
    let lines: Vec<_> = extract.lines().collect();
    // The header and four valid rows, then a row with an invalid amount. The second run adds a short row and a valid
    // one.
    let begin = format!("{}\n", lines[..5].join("\n"));
    let bad = lines[1].replace("0.50", "0.505");
    fs::write(dir.path().join("in.csv"), format!("{begin}{bad}\n")).unwrap();
    assert_eq!(run(ORDERS, dir.path(), &[&args[..], &["--first-start"]].concat()).status.code(), Some(0));
    fs::write(dir.path().join("in.csv"), format!("{begin}{bad}\n1,2\n{}\n", lines[5])).unwrap();
    let output = run(ORDERS, dir.path(), &args);
    let printed = text(&output);
    assert_eq!(output.status.code(), Some(0), "{printed}");
    assert!(printed.contains("resumed after line 6"), "{printed}");
    assert_eq!((numbers(&printed, "rows in"), numbers(&printed, "rejected rows")), (vec![7], vec![2, 2]), "{printed}");
    assert_eq!(
        server.sql("SELECT line, why, row FROM orders.reject ORDER BY seq"),
        format!(
            "6|column \"sales_value\", value \"0.505\": expected an amount such as 12.50, with at most 15 digits and 2 \
             decimals|{bad}\n7|2 columns instead of 11|1,2"
        )
    );

    server.sql("DELETE FROM orders.basket WHERE first_line = 2");
    let output = run(ORDERS, dir.path(), &args);
    assert_eq!(output.status.code(), Some(3));
    let printed = text(&output);
    assert!(printed.contains("baskets were committed, and"), "{printed}");
    fs::remove_dir_all(dir.path().join("data")).unwrap();
    let output = run(ORDERS, dir.path(), &args);
    assert_eq!(output.status.code(), Some(3));
    assert!(text(&output).contains("the sink has unknown transactions of orders"), "{}", text(&output));
}

#[test]
fn invalid_arguments_are_reported_with_a_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let error_of = |args: &[&str]| {
        let output = run(ORDERS, dir.path(), args);
        assert_ne!(output.status.code(), Some(0));
        text(&output)
    };
    let printed = error_of(&[]);
    for words in ["orders --postgres postgresql://", "max_prepared_transactions > 0", "--bin drill-orders"] {
        assert!(printed.contains(words), "{words} is not in\n{printed}");
    }
    assert!(error_of(&["--postgres", "postgresql://h:port/d"]).contains("the database URL cannot be read"));
    assert!(error_of(&["--store", "gs://lake"]).contains("give a directory, or s3://BUCKET/PREFIX"));
    assert!(error_of(&["--input", "nowhere", "--postgres", "postgresql://h/d"]).contains("nowhere: No such file"));
}
