//! Enums, domains, ranges and composite types.

use super::{Need, Reconciler, Step};
use crate::{
    cdc::catalog::{Label, UserType},
    database::{identifier, literal},
    sink::{columns::list, mirror::model::StoredType},
};

impl Reconciler<'_> {
    pub(super) fn create_types(&mut self) {
        let mut seen = std::collections::BTreeSet::new();
        for column in self.current.tables.iter().flat_map(|table| table.published_columns()) {
            for kind in self.current.types_in(column.type_id.0).into_iter().filter(|kind| seen.insert(kind.oid)) {
                match (self.model.types.get(&kind.name).cloned(), &kind.labels, &kind.fields) {
                    (None, ..) => self.create_type(kind),
                    (Some(stored), Some(labels), _) => self.match_labels(kind, labels, stored.labels),
                    (Some(stored), _, Some(fields)) => self.match_fields(kind, fields, &stored),
                    _ => {}
                }
            }
        }
    }

    fn push_separate(&mut self, need: Need, sql: String, reason: String) {
        self.changes.steps.push(Step { sql, need, reason, guard: None, is_separate: true });
    }

    fn create_type(&mut self, kind: &UserType) {
        let name = &kind.name;
        let sql = match (&kind.statement, &kind.labels, &kind.fields) {
            (Some(statement), ..) => statement.clone(),
            (_, Some(labels), _) => {
                format!("CREATE TYPE {name} AS ENUM ({})", list(labels.iter().map(|label| literal(&label.text))))
            }
            (_, _, Some(fields)) => {
                format!(
                    "CREATE TYPE {name} AS ({})",
                    list(fields.iter().map(|(field, kind)| format!("{} {kind}", identifier(field))))
                )
            }
            // An array, a multirange or a table's row type comes with something else.
            _ => return,
        };
        self.create_schema(Need::FollowSchema, &kind.schema);
        self.push_separate(Need::FollowSchema, sql, format!("the target has no type {name}"));
    }

    fn match_labels(&mut self, kind: &UserType, labels: &[Label], mut stored: Vec<String>) {
        let (name, is_used) = (&kind.name, |text: &String| labels.iter().any(|label| label.text == *text));
        let old = self
            .previous
            .types
            .iter()
            .find(|old| old.oid == kind.oid)
            .and_then(|old| old.labels.as_deref())
            .unwrap_or_default();
        let committed = stored.clone();
        for (index, label) in labels.iter().enumerate().filter(|(_, label)| !committed.contains(&label.text)) {
            let (text, reason) =
                (literal(&label.text), format!("enum {name} has no value {:?} in the target", label.text));
            let was = old.iter().find(|was| was.oid == label.oid).map(|was| &was.text);
            if let Some(was) = was.filter(|was| stored.contains(was) && !is_used(was)) {
                self.push(Need::Optional, format!("ALTER TYPE {name} RENAME VALUE {} TO {text}", literal(was)), reason);
                stored.retain(|other| other != was);
                continue;
            }
            let next = labels.iter().skip(index).find(|next| committed.contains(&next.text));
            let place = next.map(|next| format!(" BEFORE {}", literal(&next.text))).unwrap_or_default();
            self.push_separate(
                Need::Optional,
                format!("ALTER TYPE {name} ADD VALUE IF NOT EXISTS {text}{place}"),
                reason,
            );
        }
        // The stream may have a new value under an earlier name, which the target would take for a leftover one.
        let has_grown = !old.is_empty() && labels.iter().any(|label| old.iter().all(|was| was.oid != label.oid));
        if has_grown && !stored.iter().all(is_used) {
            self.doubt_users(kind, &format!("enum {name} has other values in the target"));
        }
    }

    /// The text of a composite value has its fields in order, without names.
    fn match_fields(&mut self, kind: &UserType, fields: &[(String, String)], stored: &StoredType) {
        let (name, reason) = (&kind.name, format!("type {} has other fields in the target", kind.name));
        let pairs = || fields.iter().zip(&stored.fields);
        let is_free = |field: &String| stored.fields.iter().all(|(other, _)| other != field);
        if fields.len() == stored.fields.len()
            && pairs().all(|(new, old)| new == old || (new.1 == old.1 && is_free(&new.0)))
        {
            for ((new, _), (old, _)) in pairs().filter(|(new, old)| new != old) {
                let sql =
                    format!("ALTER TYPE {name} RENAME ATTRIBUTE {} TO {} CASCADE", identifier(old), identifier(new));
                self.push(Need::Optional, sql, reason.clone());
            }
            return;
        }
        let same = pairs().take_while(|(new, old)| new == old).count();
        for (field, _) in stored.fields.iter().skip(same) {
            self.push(
                Need::FollowDrops,
                format!("ALTER TYPE {name} DROP ATTRIBUTE {} CASCADE", identifier(field)),
                reason.clone(),
            );
        }
        for (field, kind) in fields.iter().skip(same) {
            self.push(
                Need::FollowSchema,
                format!("ALTER TYPE {name} ADD ATTRIBUTE {} {kind} CASCADE", identifier(field)),
                reason.clone(),
            );
        }
        self.doubt_users(kind, &reason);
    }

    fn doubt_users(&mut self, kind: &UserType, reason: &str) {
        let current = self.current;
        for table in current.published() {
            let mut kinds = table.published_columns().flat_map(|column| current.types_in(column.type_id.0));
            if !self.is_replaced(table) && kinds.any(|used| used.oid == kind.oid) {
                self.changes.unproven.insert(table.oid, reason.to_owned());
            }
        }
    }
}
