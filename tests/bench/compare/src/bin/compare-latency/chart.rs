//! Draws latencies on a logarithmic scale.

use std::fmt::Write as _;

use anyhow::Result;

use crate::stream::Latency;

const ROW_HEIGHT: usize = 22;

fn x(milliseconds: f64) -> f64 {
    280.0 + 130.0 * milliseconds.clamp(1.0, 1000.0).log10()
}

/// Takes groups of labelled bars, each group with its title.
pub(crate) fn draw(groups: &[(String, Vec<(&str, Latency)>)]) -> Result<String> {
    let mut y = 24;
    let mut body = String::new();
    for (title, bars) in groups {
        y += ROW_HEIGHT + 8;
        writeln!(body, r#"<text x="12" y="{y}" font-weight="bold">{title}</text>"#)?;
        for (index, (label, Latency { p50, p99 })) in bars.iter().enumerate() {
            y += ROW_HEIGHT;
            let color = if index == 0 { "#999" } else { "#2a7ab9" };
            let width = x(*p50) - x(1.0);
            writeln!(body, r#"<text x="24" y="{y}">{label}</text>"#)?;
            writeln!(body, r#"<rect x="{}" y="{}" width="{width:.0}" height="16" fill="{color}"/>"#, x(1.0), y - 12)?;
            writeln!(body, r##"<path d="M{:.0} {}H{:.0}" stroke="#111" stroke-width="2"/>"##, x(*p50), y - 4, x(*p99))?;
            writeln!(body, r#"<text x="690" y="{y}">p50 {p50:.1}, p99 {p99:.1} ms</text>"#)?;
        }
    }
    for tick in [1.0, 10.0, 100.0, 1000.0] {
        writeln!(body, r##"<path d="M{:.0} 32V{y}" stroke="#555" stroke-dasharray="3"/>"##, x(tick))?;
        writeln!(body, r#"<text x="{:.0}" y="24" text-anchor="middle">{tick} ms</text>"#, x(tick))?;
    }
    let height = y + 16;
    Ok(format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 860 {height}" font-family="sans-serif" font-size="13">
<title>Time from input to commit: the bar ends at p50 and the line at p99</title>
<rect width="860" height="{height}" fill="#fff"/>
{body}</svg>
"##
    ))
}
