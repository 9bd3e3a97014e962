//! `ratify stuck`: who, since when, waiting for what, and what each choice does.

use std::{fmt::Write as _, time::Duration};

use ratified_runtime::{
    ClientName, CoordinatorApi, StuckQuery, TxnId,
    protocol::{Choice, ChoiceKind, Escaped, List, StuckItem, WaitsForKind},
};

use crate::{
    args::Stuck,
    failure::{Exit, Failure},
    listing::{gather, more},
    output::Out,
    text::{Table, age, or_dash},
};

/// Most names that are listed before the rest is only counted.
const MAX_NAMES: usize = 3;

pub(crate) async fn stuck(api: &CoordinatorApi, out: &Out, which: &Stuck) -> Result<(), Failure> {
    let list = find(api, which.limit, which.older_than, which.prefix.as_deref(), |_| true).await?;
    out.show(&list, |list| match list.items.as_slice() {
        [] => {
            let age = humantime::format_duration(which.older_than);
            format!("no transactions stuck for {age} or longer\n{}", more(list))
        }
        items => format!("{}{}\n{}", table(items), more(list), choices(items)),
    })?;
    if which.check && !list.items.is_empty() { Err(Failure::silent(Exit::Found)) } else { Ok(()) }
}

/// The first of those that match, the longest in their state first.
pub(crate) async fn find(
    api: &CoordinatorApi,
    limit: u32,
    older_than: Duration,
    prefix: Option<&str>,
    is_meant: impl Fn(&StuckItem) -> bool,
) -> Result<List<StuckItem>, Failure> {
    gather(limit, async |size, page_token| {
        let query = StuckQuery {
            older_than: Some(older_than),
            client_prefix: prefix.map(ToOwned::to_owned),
            page_size: Some(size),
            page_token,
        };
        let mut page = api.stuck(&query).await?;
        page.items.retain(&is_meant);
        Ok(page)
    })
    .await
}

/// One line for each.
pub(crate) fn table(items: &[StuckItem]) -> Table {
    let mut table = Table::new(["CLIENT", "TRANSACTION", "STATE", "AGE", "WAITING FOR", "OWNER", "LAST SEEN"]);
    for item in items {
        table.push([
            item.txn.client_name.to_string(),
            item.txn.txn_id.to_string(),
            item.txn.state.to_string(),
            age(item.since_ms),
            waits_for(item),
            holder(item),
            item.client_seen_ms.map_or_else(|| "-".to_owned(), |ms| format!("{} ago", age(ms))),
        ]);
    }
    table
}

fn waits_for(item: &StuckItem) -> String {
    match item.waits_for.kind.known() {
        Some(WaitsForKind::Job) => "its job".to_owned(),
        Some(WaitsForKind::JobCommit) => match &item.waits_for.deciding_sink {
            Some(sink) => format!("its job to settle it in {sink}"),
            None => "its job to commit".to_owned(),
        },
        Some(WaitsForKind::Check) => {
            let group = item.txn.check_back.as_ref().map_or("its group", |asked| asked.group.as_str());
            format!("a check result from {group}")
        }
        Some(WaitsForKind::Acks) => {
            let names = &item.waits_for.participants;
            let listed: Vec<_> = names.iter().take(MAX_NAMES).map(ToString::to_string).collect();
            let rest = names.len().saturating_sub(MAX_NAMES);
            let rest = if rest > 0 { format!(" and {rest} more") } else { String::new() };
            format!("acknowledgement from {}{rest}", listed.join(", "))
        }
        Some(WaitsForKind::Accept) => "an operator to accept the restore".to_owned(),
        None => item.waits_for.kind.to_string(),
    }
}

fn holder(item: &StuckItem) -> String {
    match (&item.owner, &item.opened_by) {
        (Some(owner), Some(from)) => format!("{owner} ({from})"),
        (owner, from) => or_dash(owner.as_ref().or(from.as_ref())),
    }
}

/// What can be done about them. What is the same for many is said once.
pub(crate) fn choices(items: &[StuckItem]) -> String {
    let mut told: Vec<(&Choice, &StuckItem, usize)> = Vec::new();
    for item in items {
        for choice in &item.choices {
            match told.iter_mut().find(|(known, ..)| *known == choice) {
                Some((_, _, count)) => *count += 1,
                None => told.push((choice, item, 1)),
            }
        }
    }
    let mut text = String::from("next steps, safest first:\n");
    for (choice, item, count) in told {
        let kind = choice.choice.to_string();
        // Writing to a string does not fail.
        let _ = writeln!(text, "  {kind:<9}  {}", Escaped(&choice.means));
        if let Some(command) = command(choice, item, count) {
            let _ = writeln!(text, "             {command} --reason TEXT");
        }
    }
    text
}

/// How it is done, to be copied when it is about one.
fn command(choice: &Choice, item: &StuckItem, count: usize) -> Option<String> {
    let subject = match count {
        1 => format!("{} {}", item.txn.client_name, item.txn.txn_id),
        _ => "CLIENT TRANSACTION".to_owned(),
    };
    match choice.choice.known()? {
        ChoiceKind::StartJob => None,
        ChoiceKind::Commit => Some(format!("ratify resolve commit {subject}")),
        ChoiceKind::Abort => Some(format!("ratify resolve abort {subject}")),
        ChoiceKind::Accept if count > 1 => Some("ratify accept CLIENT".to_owned()),
        ChoiceKind::Accept => Some(format!("ratify accept {}", item.txn.client_name)),
        ChoiceKind::Retire => Some(format!("ratify retire {}", item.waits_for.participants.first()?)),
    }
}

/// The same about one transaction, if it is unfinished.
pub(super) async fn one(api: &CoordinatorApi, client: &ClientName, id: TxnId) -> Result<Option<StuckItem>, Failure> {
    let is_it = |item: &StuckItem| item.txn.client_name == *client && item.txn.txn_id == id;
    let found = find(api, 1, Duration::ZERO, Some(client.as_str()), is_it).await?;
    Ok(found.items.into_iter().next())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn item(client: &str, owner: &str) -> StuckItem {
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
    fn one_is_told_with_the_commands_to_copy() {
        let items = [item("orders.0", "host-7:4312")];
        assert_eq!(
            format!("{}\n{}", table(&items), choices(&items)),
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
    fn who_is_asked_for_an_outcome_is_named() {
        let mut asked = item("payments~a", "host-7:4312");
        asked.waits_for.kind = serde_json::from_value(json!("CHECK")).unwrap();
        let state = json!({"group": "payments", "afterMs": 1, "everyMs": 1, "maxChecks": null, "unknownAnswers": 0});
        asked.txn.check_back = serde_json::from_value(state).unwrap();
        let text = table(&[asked]).to_string();
        assert!(text.contains("a check result from payments"), "{text}");
    }

    #[test]
    fn what_is_the_same_for_many_is_said_once() {
        let text = choices(&[item("orders.0", "a"), item("orders.1", "b")]);
        assert_eq!(text.matches("its data is thrown away").count(), 1);
        assert!(text.contains("ratify resolve abort CLIENT TRANSACTION --reason TEXT"), "{text}");
    }

    #[test]
    fn what_a_restored_backup_holds_waits_for_an_operator() {
        let mut restored = item("orders.0", "restore");
        restored.waits_for.kind = WaitsForKind::Accept.into();
        restored.choices = vec![Choice::new(ChoiceKind::Accept, "its job goes on".to_owned())];
        let text = choices(std::slice::from_ref(&restored));
        assert!(
            text.ends_with("  ACCEPT     its job goes on\n             ratify accept orders.0 --reason TEXT\n"),
            "{text}"
        );
        assert_eq!(waits_for(&restored), "an operator to accept the restore");
    }

    #[test]
    fn a_word_of_a_later_coordinator_and_a_hostile_owner_are_shown_harmless() {
        let mut later = item("orders.0", "\u{1b}]0;x\u{7}");
        later.waits_for.kind = serde_json::from_value(json!("MOON")).unwrap();
        let text = table(&[later]).to_string();
        assert!(text.contains("MOON") && text.contains("\\u{1b}]0;x\\u{7}") && !text.contains('\u{1b}'), "{text}");
    }
}
