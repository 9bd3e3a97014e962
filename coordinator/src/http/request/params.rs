//! What a request's path and query name.

use std::{borrow::Cow, collections::BTreeSet};

use axum::extract::Query;
use ratified_core::{Page, TxnFilter};
use ratified_protocol::{
    CallerName, ClientName, Code, Epoch, MAX_WAIT_MS, NameSet, ParticipantName, Problem, TraceId, TxnId, TxnState,
};

use crate::http::connection::RemoteAddress;

/// The parts of a path and a query, each of its own type. A route's path says which are there.
#[derive(Debug, Default)]
pub(crate) struct RequestParams {
    client: Option<ClientName>,
    txn_id: Option<TxnId>,
    participant: Option<ParticipantName>,
    pub(crate) wait_ms: u64,
    pub(crate) if_epoch: Option<Epoch>,
    pub(crate) after: Option<String>,
    pub(crate) prefix: Option<String>,
    pub(crate) sink: Option<ClientName>,
    pub(crate) filter: TxnFilter,
    pub(crate) page: Page,
    /// Whether only to say what an operator's call would do.
    pub(crate) is_dry_run: bool,
    /// With the newest, for lists that grow at their end.
    pub(crate) is_newest: bool,
    /// Where the call comes from.
    pub(crate) remote: Option<RemoteAddress>,
    /// Who calls, as the table of rights names it.
    pub(crate) caller: Option<CallerName>,
    /// The trace that the call belongs to.
    pub(crate) trace: Option<TraceId>,
    /// What of a list the caller may be shown: nothing, until its rights are looked at.
    pub(crate) visible: NameSet,
}

impl RequestParams {
    /// Reads path and query; a parameter that the route does not know, or that comes twice, is refused.
    pub(crate) fn parse(path: &[(&str, Cow<'_, str>)], allowed: &[&str], query: Option<&str>) -> Result<Self, Problem> {
        let mut target = Self::default();
        for (name, value) in path {
            target.take_param(name, value)?;
        }
        let mut seen = BTreeSet::new();
        for (name, value) in pairs(query)? {
            if !allowed.contains(&name.as_str()) {
                return Err(invalid(&name, format!("unknown query parameter; this route accepts {allowed:?}")));
            }
            target.take_query(&name, value)?;
            if !seen.insert(name.clone()) {
                return Err(invalid(&name, "must not be repeated"));
            }
        }
        Ok(target)
    }

    fn take_param(&mut self, name: &str, value: &str) -> Result<(), Problem> {
        match name {
            "clientName" => self.client = Some(value.parse().map_err(|e| invalid(name, e))?),
            "txnId" => self.txn_id = Some(value.parse().map_err(|e| invalid(name, e))?),
            // A group is named as a participant is.
            _ => self.participant = Some(value.parse().map_err(|e| invalid(name, e))?),
        }
        Ok(())
    }

    fn take_query(&mut self, name: &str, value: String) -> Result<(), Problem> {
        match name {
            "waitMs" => self.wait_ms = number(name, &value)?.min(MAX_WAIT_MS),
            "ifEpoch" => self.if_epoch = Some(Epoch::new(number(name, &value)?)),
            "after" => self.after = Some(value),
            "prefix" => self.prefix = Some(value),
            "sink" => self.sink = Some(value.parse().map_err(|e| invalid(name, e))?),
            "pageSize" | "max" => self.page.size = Some(number(name, &value)?),
            "pageToken" => self.page.token = Some(value),
            "state" => self.filter.state = Some(state(name, &value)?),
            "client" => self.filter.client = Some(value.parse().map_err(|e| invalid(name, e))?),
            "txnId" => self.take_param(name, &value)?,
            "clientPrefix" => self.filter.client_prefix = Some(value),
            "dryRun" => self.is_dry_run = flag(name, &value)?,
            "newest" => self.is_newest = flag(name, &value)?,
            "olderThanMs" => self.filter.older_than_ms = Some(number(name, &value)?),
            _ => return Err(invalid(name, "unknown query parameter")),
        }
        Ok(())
    }

    /// Whom the path names: a client, a participant.
    pub(crate) const fn path_names(&self) -> (Option<&ClientName>, Option<&ParticipantName>) {
        (self.client.as_ref(), self.participant.as_ref())
    }

    /// Whose call it is.
    pub(crate) fn take_client(&mut self) -> Result<ClientName, Problem> {
        self.client.take().ok_or_else(|| invalid("clientName", "missing"))
    }

    /// Which transaction it is about.
    pub(crate) fn txn_id(&self) -> Result<TxnId, Problem> {
        self.txn_id.ok_or_else(|| invalid("txnId", "missing"))
    }

    /// Which participant it is about.
    pub(crate) fn take_participant(&mut self) -> Result<ParticipantName, Problem> {
        self.participant.take().ok_or_else(|| invalid("participant", "missing"))
    }
}

fn pairs(query: Option<&str>) -> Result<Vec<(String, String)>, Problem> {
    let Some(query) = query else {
        return Ok(Vec::new());
    };
    let uri = axum::http::Uri::builder().path_and_query(format!("/?{query}"));
    let uri = uri.build().map_err(|e| invalid("query", e))?;
    Query::<Vec<(String, String)>>::try_from_uri(&uri).map(|q| q.0).map_err(|e| invalid("query", e.body_text()))
}

/// A whole number; one that is too large for the machine is the largest, since all of these are capped or compared.
fn number(name: &str, value: &str) -> Result<u64, Problem> {
    if value.is_empty() || !value.bytes().all(|b| b.is_ascii_digit()) {
        return Err(invalid(name, "must be a whole number"));
    }
    Ok(value.parse().unwrap_or(u64::MAX))
}

fn flag(name: &str, value: &str) -> Result<bool, Problem> {
    value.parse().map_err(|_| invalid(name, "must be true or false"))
}

fn state(name: &str, value: &str) -> Result<TxnState, Problem> {
    let found = TxnState::ALL.into_iter().find(|state| state.as_str() == value);
    found.ok_or_else(|| invalid(name, format!("must be one of {}", TxnState::ALL.map(TxnState::as_str).join(", "))))
}

fn invalid(name: &str, problem: impl std::fmt::Display) -> Problem {
    Problem::new(Code::InvalidArgument, format!("{name}: {problem}"))
}
