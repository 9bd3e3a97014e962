//! Plans the steps that create, rename and alter enums, domains, ranges and composite types.
//! A step's `Need` is the option that lets the job run it. An `Optional` step is left out without `follow_schema`.

use std::collections::BTreeSet;

use super::{Need, Reconciler, Step};
use crate::{
    cdc::catalog::{Label, UserType},
    database::{identifier, literal, qualified},
    sink::{columns::list, mirror::model::TargetType},
};

/// An array, a multirange or a table's row type has no definition of its own.
fn has_definition(kind: &UserType) -> bool {
    kind.statement.is_some() || kind.labels.is_some() || kind.fields.is_some()
}

impl Reconciler<'_> {
    pub(super) fn create_types(&mut self) {
        self.rename_types();
        let mut seen = BTreeSet::new();
        let mut replaced = BTreeSet::new();
        for column in self.current.tables.iter().flat_map(|table| table.published_columns()) {
            for kind in self.current.types_in(column.type_id.0).into_iter().filter(|kind| seen.insert(kind.oid)) {
                let mut stored = self.model.types.get(&kind.name).cloned();
                // A type is replaced too if one that it contains has been, such as the base type of a domain.
                let has_replaced_part = kind.parts.iter().any(|part| replaced.contains(part));
                if has_replaced_part || stored.as_ref().is_some_and(|stored| self.needs_replacing(kind, stored)) {
                    replaced.insert(kind.oid);
                    if stored.take().is_some() && has_definition(kind) {
                        self.free_type_name(kind);
                    }
                }
                match (stored, &kind.labels, &kind.fields) {
                    (None, ..) => self.create_type(kind, !replaced.contains(&kind.oid)),
                    (Some(stored), Some(labels), _) => self.match_labels(kind, labels, stored.labels),
                    (Some(stored), _, Some(fields)) => self.match_fields(kind, fields, &stored),
                    _ => {}
                }
            }
        }
    }

    /// Adds a step that commits before the others, because a new enum value cannot be used in its own transaction.
    pub(super) fn push_separate(&mut self, need: Need, sql: String, reason: String) {
        self.changes.steps.push(Step { is_separate: true, ..Step::new(need, sql, reason) });
    }

    fn rename_types(&mut self) {
        for kind in self.current.types.iter().filter(|kind| has_definition(kind)) {
            let Some(old) = self.previous.types.iter().find(|old| old.oid == kind.oid) else { continue };
            let is_extension = kind.statement.as_ref().is_some_and(|sql| sql.starts_with("CREATE EXTENSION"));
            if is_extension || self.model.types.contains_key(&kind.name) || !self.model.types.contains_key(&old.name) {
                continue;
            }
            let reason = format!("type {} was renamed to {} in the source", old.name, kind.name);
            let mut statements = Vec::new();
            if old.short_name != kind.short_name {
                statements.push(format!("ALTER TYPE {} RENAME TO {}", old.name, identifier(&kind.short_name)));
            }
            if old.schema != kind.schema {
                self.create_schema(Need::FollowSchema, &kind.schema);
                let renamed = qualified(Some(&old.schema), &kind.short_name);
                statements.push(format!("ALTER TYPE {renamed} SET SCHEMA {}", identifier(&kind.schema)));
            }
            self.push_separate(Need::FollowSchema, statements.join("; "), reason);
            self.model.rename_type(&old.name, &kind.name);
        }
    }

    /// Whether the target's type of this name would change values, or sort them in another order than a new enum does.
    fn needs_replacing(&self, kind: &UserType, stored: &TargetType) -> bool {
        let labels: Vec<_> = kind.labels.iter().flatten().map(|label| &label.text).collect();
        let is_new = self.previous.types.iter().any(|old| old.name == kind.name && old.oid != kind.oid);
        let in_target = stored.labels.iter().filter(|text| labels.contains(text));
        let has_same_order = in_target.eq(labels.iter().copied().filter(|text| stored.labels.contains(text)));
        // The `basis` is the kind of type, with the base type of a domain or range.
        kind.basis != stored.basis || (self.policy.follows_schema && is_new && !has_same_order)
    }

    /// Renames the target's type. The columns that have it then get the new one.
    fn free_type_name(&mut self, kind: &UserType) {
        let aside = format!("replaced_by_{}", kind.oid);
        let reason = format!("type {} has another definition in the target", kind.name);
        self.push(Need::FollowSchema, format!("ALTER TYPE {} RENAME TO {aside}", kind.name), reason);
        self.model.rename_type(&kind.name, &qualified(Some(&kind.schema), &aside));
    }

    fn create_type(&mut self, kind: &UserType, is_separate: bool) {
        let name = &kind.name;
        let sql = match (&kind.statement, &kind.labels, &kind.fields) {
            (Some(statement), ..) => statement.clone(),
            (_, Some(labels), _) => {
                format!("CREATE TYPE {name} AS ENUM ({})", list(labels.iter().map(|label| literal(&label.text))))
            }
            (_, _, Some(fields)) => {
                let fields = list(fields.iter().map(|(field, kind)| format!("{} {kind}", identifier(field))));
                format!("CREATE TYPE {name} AS ({fields})")
            }
            _ => return,
        };
        self.create_schema(Need::FollowSchema, &kind.schema);
        let reason = format!("the target has no type {name} like the source's");
        self.changes.steps.push(Step { is_separate, ..Step::new(Need::FollowSchema, sql, reason) });
    }

    fn match_labels(&mut self, kind: &UserType, labels: &[Label], mut stored: Vec<String>) {
        let name = &kind.name;
        let is_used = |text: &String| labels.iter().any(|label| label.text == *text);
        let old = self.previous.types.iter().find(|old| old.oid == kind.oid);
        let old = old.and_then(|old| old.labels.as_deref()).unwrap_or_default();
        let committed = stored.clone();
        for (index, label) in labels.iter().enumerate().filter(|(_, label)| !committed.contains(&label.text)) {
            let text = literal(&label.text);
            let reason = format!("enum {name} has no value {:?} in the target", label.text);
            let was = old.iter().find(|was| was.oid == label.oid).map(|was| &was.text);
            if let Some(was) = was.filter(|was| stored.contains(was) && !is_used(was)) {
                self.push(Need::Optional, format!("ALTER TYPE {name} RENAME VALUE {} TO {text}", literal(was)), reason);
                stored.retain(|other| other != was);
                continue;
            }
            let next = labels.iter().skip(index).find(|next| committed.contains(&next.text));
            let place = next.map(|next| format!(" BEFORE {}", literal(&next.text))).unwrap_or_default();
            let sql = format!("ALTER TYPE {name} ADD VALUE IF NOT EXISTS {text}{place}");
            self.push_separate(Need::Optional, sql, reason);
        }
        // The stream may have a new value under an earlier name, which the target would take for a leftover one.
        let has_grown = !old.is_empty() && labels.iter().any(|label| old.iter().all(|was| was.oid != label.oid));
        if has_grown && !stored.iter().all(is_used) {
            self.copy_tables_using(kind, &format!("enum {name} has other values in the target"));
        }
    }

    /// The text of a composite value has its fields in order, without names.
    fn match_fields(&mut self, kind: &UserType, fields: &[(String, String)], stored: &TargetType) {
        let name = &kind.name;
        let reason = format!("type {} has other fields in the target", kind.name);
        let pairs = || fields.iter().zip(&stored.fields);
        let is_free = |field: &String| stored.fields.iter().all(|(other, _)| other != field);
        let is_only_renamed = pairs().all(|(new, old)| new == old || (new.1 == old.1 && is_free(&new.0)));
        if fields.len() == stored.fields.len() && is_only_renamed {
            for ((new, _), (old, _)) in pairs().filter(|(new, old)| new != old) {
                let sql =
                    format!("ALTER TYPE {name} RENAME ATTRIBUTE {} TO {} CASCADE", identifier(old), identifier(new));
                self.push(Need::Optional, sql, reason.clone());
            }
            return;
        }
        let same = pairs().take_while(|(new, old)| new == old).count();
        for (field, _) in stored.fields.iter().skip(same) {
            let sql = format!("ALTER TYPE {name} DROP ATTRIBUTE {} CASCADE", identifier(field));
            self.push(Need::FollowDrops, sql, reason.clone());
        }
        for (field, kind) in fields.iter().skip(same) {
            let sql = format!("ALTER TYPE {name} ADD ATTRIBUTE {} {kind} CASCADE", identifier(field));
            self.push(Need::FollowSchema, sql, reason.clone());
        }
        self.copy_tables_using(kind, &reason);
    }

    fn copy_tables_using(&mut self, kind: &UserType, reason: &str) {
        let current = self.current;
        for table in current.published() {
            let mut kinds = table.published_columns().flat_map(|column| current.types_in(column.type_id.0));
            if !self.is_replaced(table) && kinds.any(|used| used.oid == kind.oid) {
                self.changes.copies.insert(table.oid, reason.to_owned());
            }
        }
    }
}
