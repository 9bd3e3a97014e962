//! `ratify stuck`: lists the transactions that have been unfinished for too long, and suggests next steps. The commands
//! `decisions`, `resolve`, `show` and `top` use this listing too.
//!
//! A job runs its transactions under a *client* name, like Kafka's `transactional.id`, and the job's current process is
//! that client's *owner*. A transaction can be stuck because its owner is gone. It can also be stuck after the
//! decision, because a *participant*, such as a sink, has not acknowledged the commit or abort.
//!
//! With each transaction (`StuckItem`), the coordinator reports what it waits for, and what the operator can do about
//! it. This file only formats that report.

use std::{fmt::Write as _, time::Duration};

use ratified_protocol::{Choice, ChoiceKind, Escaped, List, StuckItem, WaitsForKind};
use ratified_runtime::{ClientName, CoordinatorApi, TxnId, spi::StuckQuery};

use crate::{
    args::StuckArgs,
    failure::{Exit, Failure},
    listing::{fetch_pages, footer},
    output::Printer,
    text::{Table, format_duration, or_dash},
};

const MAX_PARTICIPANTS_SHOWN: usize = 3;

pub(crate) async fn run(api: &CoordinatorApi, printer: Printer, args: &StuckArgs) -> Result<(), Failure> {
    let list = fetch(api, args.limit, args.older_than, args.prefix.as_deref(), |_| true).await?;
    printer.print(&list, |list| match list.items.as_slice() {
        [] => {
            let threshold = humantime::format_duration(args.older_than);
            format!("no transactions stuck for {threshold} or longer\n{}", footer(list))
        }
        items => format!("{}{}\n{}", table(items), footer(list), format_next_steps(items)),
    })?;
    if args.check && !list.items.is_empty() { Err(Failure::silent(Exit::StuckFound)) } else { Ok(()) }
}

/// Fetches up to `limit` stuck transactions that pass `filter`, oldest first. With an `older_than` of zero, every
/// unfinished transaction counts as stuck.
pub(super) async fn fetch(
    api: &CoordinatorApi,
    limit: u32,
    older_than: Duration,
    client_prefix: Option<&str>,
    filter: impl Fn(&StuckItem) -> bool,
) -> Result<List<StuckItem>, Failure> {
    fetch_pages(limit, async |page_size, page_token| {
        let query = StuckQuery {
            older_than: Some(older_than),
            client_prefix: client_prefix.map(ToOwned::to_owned),
            page_size: Some(page_size),
            page_token,
        };
        let mut page = api.stuck(&query).await?;
        page.items.retain(&filter);
        Ok(page)
    })
    .await
}

/// Fetches the entry of one transaction. Returns `None` if the transaction has finished.
pub(super) async fn fetch_one(
    api: &CoordinatorApi,
    client: &ClientName,
    txn_id: TxnId,
) -> Result<Option<StuckItem>, Failure> {
    let is_requested = |item: &StuckItem| item.txn.client_name == *client && item.txn.txn_id == txn_id;
    let list = fetch(api, 1, Duration::ZERO, Some(client.as_str()), is_requested).await?;
    Ok(list.items.into_iter().next())
}

pub(super) fn table(items: &[StuckItem]) -> Table {
    let mut table = Table::new(["CLIENT", "TRANSACTION", "STATE", "AGE", "WAITING FOR", "OWNER", "LAST SEEN"]);
    for item in items {
        table.push([
            item.txn.client_name.to_string(),
            item.txn.txn_id.to_string(),
            item.txn.state.to_string(),
            format_duration(item.since_ms),
            format_waiting_for(item),
            format_owner(item),
            or_dash(item.client_seen_ms.map(|ms| format!("{} ago", format_duration(ms)))),
        ]);
    }
    table
}

fn format_waiting_for(item: &StuckItem) -> String {
    match item.waits_for.kind.known() {
        // The transaction is open, so its job has yet to prepare or end it.
        Some(WaitsForKind::Job) => "its job".to_owned(),
        Some(WaitsForKind::JobCommit) => match &item.waits_for.deciding_sink {
            // In this mode the transaction counts as committed exactly if one sink, `deciding_sink`, has committed it.
            // The job must look that up in the sink and report it to the coordinator, which "settles" it.
            Some(sink) => format!("its job to settle it in {sink}"),
            None => "its job to commit".to_owned(),
        },
        // As in RocketMQ's check-back, the coordinator requests the outcome from the transaction's producer group.
        Some(WaitsForKind::Check) => {
            let group = item.txn.check_back.as_ref().map_or("its group", |check_back| check_back.group.as_str());
            format!("a check result from {group}")
        }
        Some(WaitsForKind::Acks) => {
            let participants = &item.waits_for.participants;
            let shown: Vec<_> = participants.iter().take(MAX_PARTICIPANTS_SHOWN).map(ToString::to_string).collect();
            let omitted = participants.len().saturating_sub(MAX_PARTICIPANTS_SHOWN);
            let suffix = if omitted > 0 { format!(" and {omitted} more") } else { String::new() };
            format!("acknowledgement from {}{suffix}", shown.join(", "))
        }
        // The coordinator was restored from a backup and may have lost commits. The client is blocked until an operator
        // accepts that risk with `ratify accept`.
        Some(WaitsForKind::Accept) => "an operator to accept the restore".to_owned(),
        // A newer coordinator sent a kind that this release does not know.
        None => item.waits_for.kind.to_string(),
    }
}

/// Formats the name that the owner gave itself, and the credential and address with which it opened the client.
fn format_owner(item: &StuckItem) -> String {
    match (&item.owner, &item.opened_by) {
        (Some(owner), Some(opened_by)) => format!("{owner} ({opened_by})"),
        (owner, opened_by) => or_dash(owner.as_ref().or(opened_by.as_ref())),
    }
}

/// One of the operator's options, which the coordinator may suggest for several transactions.
struct NextStep<'a> {
    choice: &'a Choice,
    first_item: &'a StuckItem,
    txn_count: usize,
}

/// Formats the operator's options, each with its effect and its command. A shared option is listed once.
pub(super) fn format_next_steps(items: &[StuckItem]) -> String {
    let mut steps: Vec<NextStep<'_>> = Vec::new();
    for item in items {
        for choice in &item.choices {
            match steps.iter_mut().find(|step| step.choice == choice) {
                Some(step) => step.txn_count += 1,
                None => steps.push(NextStep { choice, first_item: item, txn_count: 1 }),
            }
        }
    }
    let mut text = String::from("next steps, safest first:\n");
    for step in steps {
        let kind = step.choice.choice.to_string();
        let _ = writeln!(text, "  {kind:<9}  {}", Escaped(&step.choice.description));
        if let Some(command) = step.command() {
            let _ = writeln!(text, "             {command} --reason TEXT");
        }
    }
    text
}

impl NextStep<'_> {
    /// Returns the `ratify` command for this step, or `None` if there is none. The command of a single transaction can
    /// be copied as it is. For several transactions, placeholders replace the client and the id.
    fn command(&self) -> Option<String> {
        let item = self.first_item;
        let subject = match self.txn_count {
            1 => format!("{} {}", item.txn.client_name, item.txn.txn_id),
            _ => "CLIENT TRANSACTION".to_owned(),
        };
        match self.choice.choice.known()? {
            // The operator restarts the job with its own tools, and the job then finishes the transaction.
            ChoiceKind::StartJob => None,
            ChoiceKind::Commit => Some(format!("ratify resolve commit {subject}")),
            ChoiceKind::Abort => Some(format!("ratify resolve abort {subject}")),
            ChoiceKind::Accept if self.txn_count > 1 => Some("ratify accept CLIENT".to_owned()),
            ChoiceKind::Accept => Some(format!("ratify accept {}", item.txn.client_name)),
            // Retiring a participant makes the coordinator stop waiting for its acknowledgement.
            ChoiceKind::Retire => Some(format!("ratify retire {}", item.waits_for.participants.first()?)),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns a transaction that has been prepared for 603 s, and whose client sent its last request 605 s ago.
    fn prepared_item(client: &str, owner: &str) -> StuckItem {
        serde_json::from_value(json!({
            "txn": {"clientName": client, "txnId": "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f", "state": "PREPARED"},
            "owner": owner, "openedBy": "10.0.0.7", "clientSeenMs": 605_000, "sinceMs": 603_000,
            "waitsFor": {"kind": "JOB_COMMIT"},
            "choices": [
                {"choice": "START_JOB", "means": "the job finishes it"},
                {"choice": "ABORT", "means": "its data is thrown away"},
            ],
        }))
        .unwrap()
    }

    #[test]
    fn single_transaction_is_listed_with_commands_to_copy() {
        let items = [prepared_item("orders.0", "host-7:4312")];
        assert_eq!(
            format!("{}\n{}", table(&items), format_next_steps(&items)),
            "\
CLIENT    TRANSACTION                           STATE     AGE     WAITING FOR        OWNER                   LAST SEEN
orders.0  0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f  PREPARED  10m 3s  its job to commit  host-7:4312 (10.0.0.7)  10m 5s ago

next steps, safest first:
  START_JOB  the job finishes it
  ABORT      its data is thrown away
             ratify resolve abort orders.0 0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f --reason TEXT
"
        );
    }

    #[test]
    fn pending_check_back_names_its_group() {
        // The coordinator waits for the producer group `payments` to report the outcome. Only the group's name matters.
        let mut item = prepared_item("payments~a", "host-7:4312");
        item.waits_for.kind = serde_json::from_value(json!("CHECK")).unwrap();
        let state = json!({"group": "payments", "afterMs": 1, "everyMs": 1, "maxChecks": null, "unknownAnswers": 0});
        item.txn.check_back = serde_json::from_value(state).unwrap();
        let text = table(&[item]).to_string();
        assert!(text.contains("a check result from payments"), "{text}");
    }

    #[test]
    fn next_step_shared_by_several_transactions_is_listed_once() {
        // Both transactions offer ABORT. Its description must appear once, and its command must have placeholders.
        let text = format_next_steps(&[prepared_item("orders.0", "a"), prepared_item("orders.1", "b")]);
        assert_eq!(text.matches("its data is thrown away").count(), 1);
        assert!(text.contains("ratify resolve abort CLIENT TRANSACTION --reason TEXT"), "{text}");
    }

    #[test]
    fn restored_transaction_suggests_the_accept_command() {
        // After a restore of the coordinator, the only option is ACCEPT. Its command names the client, but no
        // transaction.
        let mut restored = prepared_item("orders.0", "restore");
        restored.waits_for.kind = WaitsForKind::Accept.into();
        restored.choices = vec![Choice::new(ChoiceKind::Accept, "its job goes on".to_owned())];
        let text = format_next_steps(std::slice::from_ref(&restored));
        assert!(
            text.ends_with("  ACCEPT     its job goes on\n             ratify accept orders.0 --reason TEXT\n"),
            "{text}"
        );
        assert_eq!(format_waiting_for(&restored), "an operator to accept the restore");
    }

    #[test]
    fn unknown_wait_kind_is_shown_and_control_characters_in_the_owner_are_escaped() {
        // The owner's name is an escape sequence that would set the terminal's title. `MOON` stands for a kind that
        // only a newer coordinator knows. The table must show both as plain text, without a raw ESC character.
        let mut item = prepared_item("orders.0", "\u{1b}]0;x\u{7}");
        item.waits_for.kind = serde_json::from_value(json!("MOON")).unwrap();
        let text = table(&[item]).to_string();
        assert!(text.contains("MOON") && text.contains("\\u{1b}]0;x\\u{7}") && !text.contains('\u{1b}'), "{text}");
    }
}
