//! What came out, beside what is aimed at.

/// What a figure is to be.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Target {
    AtLeast(f64),
    AtMost(f64),
    /// Nothing in particular: it is shown.
    None,
}

/// A figure.
pub(crate) struct Figure {
    label: String,
    value: f64,
    target: Target,
}

impl Figure {
    pub(crate) fn new(what: impl Into<String>, value: f64, aim: Target) -> Self {
        Self { label: what.into(), value, target: aim }
    }

    fn row(&self) -> String {
        let (aim, is_met) = match self.target {
            Target::AtLeast(least) => (format!(">= {least}"), self.value >= least),
            Target::AtMost(most) => (format!("<= {most}"), self.value <= most),
            Target::None => (String::new(), true),
        };
        format!("{:<76} {:>8.2}   {aim:<8} {}", self.label, self.value, if is_met { "" } else { "missed" })
    }
}

/// Prints all of them.
pub(crate) fn print(figures: &[Figure]) {
    println!("\n{:<76} {:>8}   aim", "all figures, ratios unless said otherwise", "is");
    figures.iter().for_each(|figure| println!("{}", figure.row().trim_end()));
}

/// Prints rows as they stand in docs/performance.md: what was measured, against what, and what came out.
pub(crate) fn print_for_docs(rows: &[(String, String, String)]) {
    println!("\nfor docs/performance.md:");
    rows.iter().for_each(|(what, against, value)| println!("| {what} | {against} | {value} |"));
}
