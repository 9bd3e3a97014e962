//! `ratify audit`: prints the audit log, which has a record for each operator action, such as `ratify resolve`.
//!
//! In a record, `by` is the operator. `before` and `after` are the states of the subject, such as a transaction.

use ratified_protocol::{AuditActor, AuditItem, Escaped, Subject};
use ratified_runtime::{CoordinatorApi, spi::AuditStart};
use tokio::time::sleep;

use crate::{
    failure::Failure,
    listing::hidden_rows_note,
    output::Printer,
    polling::{HiddenRowsWarning, POLL_INTERVAL, retry_until_response},
    text::{Table, format_time, or_dash},
};

pub(crate) async fn run(
    api: &CoordinatorApi,
    printer: Printer,
    after: Option<String>,
    limit: u32,
) -> Result<(), Failure> {
    let page = api.audit(&start_position(after), Some(limit)).await?;
    printer.print(&page, |page| {
        // `visible` is set if the credential's permissions may hide records.
        let note = hidden_rows_note(page.visible.as_deref());
        match page.items.as_slice() {
            [] => format!("no operator actions\n{note}"),
            records => format!("{}{note}", table(records)),
        }
    })
}

/// Implements `--follow`: prints each record on its own line, and polls for new ones until the command is interrupted.
pub(crate) async fn follow(
    api: &CoordinatorApi,
    printer: Printer,
    after: Option<String>,
    limit: u32,
) -> Result<(), Failure> {
    let mut position = start_position(after);
    let mut hidden_rows_warning = HiddenRowsWarning::default();
    loop {
        let page = retry_until_response(async || api.audit(&position, Some(limit)).await).await?;
        hidden_rows_warning.print_if_changed(page.visible);
        // `gap` means that records after `position` were deleted before this poll could read them.
        if page.gap {
            eprintln!("ratify: skipped audit records that the coordinator no longer retains");
        }
        for record in &page.items {
            printer.print_line(record, format_line)?;
        }
        position = AuditStart::After(page.cursor);
        // The audit log has no long polling, so pause when there is nothing new.
        if page.items.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn start_position(after: Option<String>) -> AuditStart {
    after.map_or(AuditStart::Newest, AuditStart::After)
}

fn table(records: &[AuditItem]) -> Table {
    let mut table = Table::new(["NUMBER", "TIME", "ACTION", "SUBJECT", "BEFORE", "AFTER", "OPERATOR", "REASON"]);
    for record in records {
        table.push([
            format_number(record),
            format_time(record.time),
            record.action.to_string(),
            format_subject(&record.subject),
            record.before.to_string(),
            record.after.to_string(),
            format_operator(&record.by),
            or_dash(record.reason.as_ref()),
        ]);
    }
    table
}

/// Formats a record as one line. Control characters are escaped, because the name and the reason are user input.
fn format_line(record: &AuditItem) -> String {
    let AuditItem { before, after, .. } = record;
    let number = format_number(record);
    let subject = format_subject(&record.subject);
    let operator = format_operator(&record.by);
    let reason = or_dash(record.reason.as_ref());
    let change = format!("{number}  {}  {} {subject}  {before} -> {after}", format_time(record.time), record.action);
    Escaped(&format!("{change}  {operator}: {reason}")).to_string()
}

/// Formats a record's number as `--after` accepts it. On a cluster that is `PARTITION:NUMBER`, because each partition
/// numbers its own records.
fn format_number(record: &AuditItem) -> String {
    match record.partition {
        Some(partition) => format!("{partition}:{}", record.number),
        None => record.number.to_string(),
    }
}

fn format_subject(subject: &Subject) -> String {
    let parts = [
        subject.client_name.as_ref().map(ToString::to_string),
        subject.txn_id.map(|id| id.to_string()),
        subject.participant.as_ref().map(ToString::to_string),
        subject.store.as_ref().map(|store| format!("store {store}")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

/// Formats the operator's names and address, such as `admin, mk (10.0.0.7)`. `name` is the credential's name, and comes
/// first because the coordinator authenticated it. `actor` is the unverified name from `--actor`.
fn format_operator(operator: &AuditActor) -> String {
    let names: Vec<_> = [&operator.name, &operator.actor].into_iter().flatten().map(String::as_str).collect();
    let names = if names.is_empty() { "-".to_owned() } else { names.join(", ") };
    match &operator.address {
        Some(address) => format!("{names} ({address})"),
        None => names,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn audit_row_shows_the_operator_and_the_reason() {
        let mut record: AuditItem = serde_json::from_value(json!({
            "number": 3, "time": "2026-01-01T00:00:00.123Z", "act": "RESOLVE", "before": "PREPARED", "after": "ABORTED",
            "subject": {"clientName": "c", "txnId": "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f"},
            "by": {"actor": "mk", "address": "10.0.0.7"}, "reason": "gone", "affected": 1,
        }))
        .unwrap();
        assert_eq!(
            table(std::slice::from_ref(&record)).to_string(),
            "\
NUMBER  TIME                  ACTION   SUBJECT                                 BEFORE    AFTER    OPERATOR       REASON
3       2026-01-01T00:00:00Z  RESOLVE  c 0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f  PREPARED  ABORTED  mk (10.0.0.7)  gone
"
        );
        // On a cluster, the same record is shown as number 3 of partition 2.
        record.partition = Some(2);
        assert_eq!(format_number(&record), "2:3", "the format that --after accepts");
    }
}
