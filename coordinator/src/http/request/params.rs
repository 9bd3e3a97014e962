//! Parses a request's path and query parameters into typed values.
//!
//! The dispatcher adds the caller's identity, checks permissions on the result, and passes it to the route's handler.
//!
//! A *client* is a named producer of transactions, like a Kafka transactional id. A *participant* is a service that
//! applies their outcomes, and a *group* is a set of producers that the coordinator polls for an outcome.

use std::{borrow::Cow, collections::BTreeSet};

use axum::extract::Query;
use ratified_core::{Page, TxnFilter};
use ratified_protocol::{
    CallerName, ClientName, Code, Epoch, MAX_WAIT_MS, NameSet, ParticipantName, Problem, TraceId, TxnId, TxnState,
};

use crate::http::connection::RemoteAddress;

/// The parameters of a request, for all routes. A field that the route does not use keeps its default.
#[derive(Debug, Default)]
pub(crate) struct RequestParams {
    client: Option<ClientName>,
    txn_id: Option<TxnId>,
    /// The `{participant}` or `{group}` of the path.
    participant: Option<ParticipantName>,
    /// How long a long poll may wait.
    pub(crate) wait_ms: u64,
    /// Opens the client only if it still has this epoch, the number that fences its earlier owners.
    pub(crate) if_epoch: Option<Epoch>,
    /// The cursor from an earlier response.
    pub(crate) after: Option<String>,
    /// Lists only the names with this prefix.
    pub(crate) prefix: Option<String>,
    /// Lists only the clients named `<sink>.<number>`.
    pub(crate) sink: Option<ClientName>,
    pub(crate) filter: TxnFilter,
    pub(crate) page: Page,
    /// Whether to preview an operator action without applying it.
    pub(crate) is_dry_run: bool,
    /// Whether to read the audit log backward from its newest record.
    pub(crate) is_newest: bool,
    /// The original caller's address.
    pub(crate) remote: Option<RemoteAddress>,
    /// The caller's name in `token_file`; `None` if authentication is off or the route is public.
    pub(crate) caller: Option<CallerName>,
    /// The trace id from the `traceparent` header.
    pub(crate) trace: Option<TraceId>,
    /// The names that a list may show to this caller. It is empty until the permission check fills it.
    pub(crate) visible: NameSet,
}

impl RequestParams {
    /// Parses the path parameters and the query. A query parameter that is repeated or not in `allowed` is rejected.
    pub(crate) fn parse(path: &[(&str, Cow<'_, str>)], allowed: &[&str], query: Option<&str>) -> Result<Self, Problem> {
        let mut params = Self::default();
        for (name, value) in path {
            params.set_path_param(name, value)?;
        }
        let mut seen = BTreeSet::new();
        for (name, value) in query_pairs(query)? {
            if !allowed.contains(&name.as_str()) {
                return Err(invalid(&name, format!("unknown query parameter; this route accepts {allowed:?}")));
            }
            params.set_query_param(&name, value)?;
            if !seen.insert(name.clone()) {
                return Err(invalid(&name, "must not be repeated"));
            }
        }
        Ok(params)
    }

    fn set_path_param(&mut self, name: &str, value: &str) -> Result<(), Problem> {
        match name {
            "clientName" => self.client = Some(value.parse().map_err(|e| invalid(name, e))?),
            "txnId" => self.txn_id = Some(value.parse().map_err(|e| invalid(name, e))?),
            // `{participant}` or `{group}`. Both have the same syntax.
            _ => self.participant = Some(value.parse().map_err(|e| invalid(name, e))?),
        }
        Ok(())
    }

    fn set_query_param(&mut self, name: &str, value: String) -> Result<(), Problem> {
        match name {
            "waitMs" => self.wait_ms = parse_number(name, &value)?.min(MAX_WAIT_MS),
            "ifEpoch" => self.if_epoch = Some(Epoch::new(parse_number(name, &value)?)),
            "after" => self.after = Some(value),
            "prefix" => self.prefix = Some(value),
            "sink" => self.sink = Some(value.parse().map_err(|e| invalid(name, e))?),
            "pageSize" | "max" => self.page.size = Some(parse_number(name, &value)?),
            "pageToken" => self.page.token = Some(value),
            "state" => self.filter.state = Some(parse_state(name, &value)?),
            "client" => self.filter.client = Some(value.parse().map_err(|e| invalid(name, e))?),
            "txnId" => self.filter.txn_id = Some(value.parse().map_err(|e| invalid(name, e))?),
            "clientPrefix" => self.filter.client_prefix = Some(value),
            "dryRun" => self.is_dry_run = parse_bool(name, &value)?,
            "newest" => self.is_newest = parse_bool(name, &value)?,
            "olderThanMs" => self.filter.older_than_ms = Some(parse_number(name, &value)?),
            _ => return Err(invalid(name, "unknown query parameter")),
        }
        Ok(())
    }

    /// Returns the client and the participant that the path names.
    pub(crate) const fn path_names(&self) -> (Option<&ClientName>, Option<&ParticipantName>) {
        (self.client.as_ref(), self.participant.as_ref())
    }

    pub(crate) fn take_client(&mut self) -> Result<ClientName, Problem> {
        self.client.take().ok_or_else(|| invalid("clientName", "missing"))
    }

    pub(crate) fn txn_id(&self) -> Result<TxnId, Problem> {
        self.txn_id.ok_or_else(|| invalid("txnId", "missing"))
    }

    pub(crate) fn take_participant(&mut self) -> Result<ParticipantName, Problem> {
        self.participant.take().ok_or_else(|| invalid("participant", "missing"))
    }
}

fn query_pairs(query: Option<&str>) -> Result<Vec<(String, String)>, Problem> {
    let Some(query) = query else {
        return Ok(Vec::new());
    };
    let uri = axum::http::Uri::builder().path_and_query(format!("/?{query}"));
    let uri = uri.build().map_err(|e| invalid("query", e))?;
    Query::<Vec<(String, String)>>::try_from_uri(&uri).map(|q| q.0).map_err(|e| invalid("query", e.body_text()))
}

/// Parses an unsigned integer. Overflow saturates, because every such parameter is only capped or compared.
fn parse_number(name: &str, value: &str) -> Result<u64, Problem> {
    if value.is_empty() || !value.bytes().all(|b| b.is_ascii_digit()) {
        return Err(invalid(name, "must be a whole number"));
    }
    Ok(value.parse().unwrap_or(u64::MAX))
}

fn parse_bool(name: &str, value: &str) -> Result<bool, Problem> {
    value.parse().map_err(|_| invalid(name, "must be true or false"))
}

fn parse_state(name: &str, value: &str) -> Result<TxnState, Problem> {
    let found = TxnState::ALL.into_iter().find(|state| state.as_str() == value);
    found.ok_or_else(|| invalid(name, format!("must be one of {}", TxnState::ALL.map(TxnState::as_str).join(", "))))
}

fn invalid(name: &str, problem: impl std::fmt::Display) -> Problem {
    Problem::new(Code::InvalidArgument, format!("{name}: {problem}"))
}
