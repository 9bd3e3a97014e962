//! TimescaleDB's hypertables. No I/O.
//!
//! A hypertable stores its rows in chunks: inheritance children that appear on demand. The extension routes each row,
//! and enforces the hypertable's unique indexes across all chunks. Errors name the chunk and its copy of a constraint.

const CHUNK_SCHEMA: &str = "_timescaledb_internal";

/// Whether a table is a chunk. `keyed/hazards.sql` has the same rule.
pub(crate) fn is_chunk(schema: &str, table: &str) -> bool {
    schema == CHUNK_SCHEMA || hypertable_id(table).is_some()
}

/// The 7 in `_hyper_7_12_chunk`.
pub(crate) fn hypertable_id(chunk: &str) -> Option<u32> {
    let (hypertable, number) = chunk.strip_prefix("_hyper_")?.strip_suffix("_chunk")?.split_once('_')?;
    number.parse::<u32>().ok()?;
    hypertable.parse().ok()
}

/// The hypertable's name for a chunk's constraint. An index is prefixed with the chunk, and a key with two numbers.
pub(crate) fn parent_constraint<'a>(chunk: &str, name: &'a str) -> &'a str {
    let after_number = |text: &'a str| {
        let (number, rest) = text.split_once('_')?;
        number.parse::<u32>().is_ok().then_some(rest)
    };
    let of_index = name.strip_prefix(chunk).and_then(|rest| rest.strip_prefix('_'));
    of_index.or_else(|| after_number(after_number(name)?)).unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_is_known_by_its_schema_or_its_name() {
        assert!(is_chunk("_timescaledb_internal", "metrics_3_chunk") && is_chunk("public", "_hyper_7_12_chunk"));
        assert!(!is_chunk("public", "_hyper_7_x_chunk") && !is_chunk("public", "metrics_2027"));
    }

    #[test]
    fn a_constraint_of_a_chunk_has_the_name_of_its_parent() {
        for name in ["12_30_t_pkey", "_hyper_7_12_chunk_t_pkey", "t_pkey"] {
            assert_eq!(parent_constraint("_hyper_7_12_chunk", name), "t_pkey");
        }
    }
}
