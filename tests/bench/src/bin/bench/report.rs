//! What came out, beside what is aimed at.

/// What a figure is to be.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Aim {
    AtLeast(f64),
    AtMost(f64),
    /// Nothing in particular: it is shown.
    None,
}

/// A figure.
pub(crate) struct Figure {
    what: String,
    value: f64,
    aim: Aim,
}

impl Figure {
    pub(crate) fn new(what: impl Into<String>, value: f64, aim: Aim) -> Self {
        Self { what: what.into(), value, aim }
    }

    fn row(&self) -> String {
        let (aim, is_met) = match self.aim {
            Aim::AtLeast(least) => (format!(">= {least}"), self.value >= least),
            Aim::AtMost(most) => (format!("<= {most}"), self.value <= most),
            Aim::None => (String::new(), true),
        };
        format!("{:<76} {:>8.2}   {aim:<8} {}", self.what, self.value, if is_met { "" } else { "missed" })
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
