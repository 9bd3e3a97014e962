//! Prints each measured figure beside its target.

/// The bound that a figure should meet.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Target {
    AtLeast(f64),
    AtMost(f64),
    /// The figure is only informational.
    None,
}

/// One result of a benchmark, usually a ratio to its baseline.
pub(crate) struct Figure {
    label: String,
    value: f64,
    target: Target,
}

impl Figure {
    pub(crate) fn new(label: impl Into<String>, value: f64, target: Target) -> Self {
        Self { label: label.into(), value, target }
    }

    /// Formats the figure as a table row, marked if it misses its target.
    fn row(&self) -> String {
        let (bound, is_met) = match self.target {
            Target::AtLeast(min) => (format!(">= {min}"), self.value >= min),
            Target::AtMost(max) => (format!("<= {max}"), self.value <= max),
            Target::None => (String::new(), true),
        };
        format!("{:<76} {:>8.2}   {bound:<8} {}", self.label, self.value, if is_met { "" } else { "missed" })
    }
}

/// Prints the figures as a table.
pub(crate) fn print(figures: &[Figure]) {
    println!("\n{:<76} {:>8}   aim", "all figures, ratios unless said otherwise", "is");
    for figure in figures {
        println!("{}", figure.row().trim_end());
    }
}

/// Prints Markdown rows for docs/performance.md. Each row is `(label, baseline, value)`.
pub(crate) fn print_for_docs(rows: &[(String, String, String)]) {
    println!("\nfor docs/performance.md:");
    for (label, baseline, value) in rows {
        println!("| {label} | {baseline} | {value} |");
    }
}
