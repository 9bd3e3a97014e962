//! Keeps the results of all parts, and draws them.

use std::{collections::BTreeMap, fmt::Write as _, fs, path::Path};

use anyhow::Result;
use ratified_compare::Ratio;

const LABEL_WIDTH: f64 = 330.0;
const BARS_WIDTH: f64 = 370.0;
const ROW_HEIGHT: usize = 22;

/// By baseline and work: the median, the lowest and the highest relative speed.
type Results = BTreeMap<String, BTreeMap<String, [f64; 3]>>;

/// Adds a result to `loads.json` in this directory, and redraws `loads.svg`.
pub(crate) fn record(dir: &Path, baseline: &str, work: &str, ratio: Ratio) -> Result<()> {
    let file = dir.join("loads.json");
    let mut results: Results =
        fs::read(&file).map_or_else(|_| Ok(Results::new()), |json| serde_json::from_slice(&json))?;
    let rounded = [ratio.median, ratio.lowest, ratio.highest].map(|value| (value * 100.0).round() / 100.0);
    results.entry(baseline.to_owned()).or_default().insert(work.to_owned(), rounded);
    fs::create_dir_all(dir)?;
    fs::write(file, serde_json::to_string(&results)? + "\n")?;
    Ok(fs::write(dir.join("loads.svg"), draw(&results)?)?)
}

fn draw(results: &Results) -> Result<String> {
    let highest = results.values().flat_map(BTreeMap::values).fold(1.0, |most, [.., highest]| highest.max(most));
    let x = |ratio: f64| LABEL_WIDTH + BARS_WIDTH * ratio / highest;
    let mut y = 24;
    let mut body = String::new();
    for (baseline, works) in results {
        y += ROW_HEIGHT + 8;
        writeln!(body, r#"<text x="12" y="{y}" font-weight="bold">{baseline}</text>"#)?;
        for (work, &[median, lowest, highest]) in works {
            y += ROW_HEIGHT;
            let top = y - 12;
            let middle = y - 4;
            let color = if median >= 1.0 { "#2a7ab9" } else { "#c98a2b" };
            writeln!(body, r#"<text x="24" y="{y}">{work}</text>"#)?;
            writeln!(
                body,
                r#"<rect x="{LABEL_WIDTH}" y="{top}" width="{:.0}" height="16" fill="{color}"/>"#,
                x(median) - x(0.0)
            )?;
            writeln!(
                body,
                r##"<path d="M{:.0} {middle}H{:.0}" stroke="#111" stroke-width="2"/>"##,
                x(lowest),
                x(highest)
            )?;
            writeln!(body, r#"<text x="715" y="{y}">{median:.2} ({lowest:.2} to {highest:.2})</text>"#)?;
        }
    }
    let height = y + 16;
    let one = x(1.0);
    Ok(format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 860 {height}" font-family="sans-serif" font-size="13">
<title>Speed relative to each baseline: the median of the rounds, and their range</title>
<rect width="860" height="{height}" fill="#fff"/>
{body}<path d="M{one:.0} 32V{y}" stroke="#555" stroke-dasharray="3"/>
<text x="{one:.0}" y="24" text-anchor="middle">as fast as the baseline</text>
</svg>
"##
    ))
}
