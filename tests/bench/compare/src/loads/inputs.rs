//! The input files, and the tables that take them.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    process::Command,
};

use anyhow::{Context as _, Result};
use tempfile::TempPath;

use crate::{output, workspace};

/// The rows of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// Nine columns, about 145 bytes a row.
    Payments,
    /// The 1,469,307 real purchases of `scripts/fetch-completejourney`.
    Grocery,
    /// 50 columns, about 290 bytes a row.
    Wide,
    /// JSON Lines with a UUID, a URL, a child object and a list, about 255 bytes a row.
    Events,
}

/// What is wrong with one payment in a thousand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flaw {
    /// It repeats an earlier id.
    DuplicateKey,
    /// It violates a CHECK constraint.
    NegativeAmount,
}

/// A temporary file.
#[derive(Debug)]
pub struct Input {
    /// Its rows.
    pub shape: Shape,
    /// Its location.
    pub path: TempPath,
    /// The count of the valid rows, and the sum of their first column.
    pub totals: String,
    /// The rows that have a flaw.
    pub rejected: u64,
}

impl Shape {
    /// The shapes of CSV files.
    pub const CSV: [Self; 3] = [Self::Payments, Self::Grocery, Self::Wide];

    /// The argument of `load`.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// The column whose sum checks a load.
    pub fn first_column(self) -> &'static str {
        if self == Self::Grocery { "household_id" } else { "id" }
    }

    pub(super) fn columns(self) -> String {
        match self {
            Self::Payments => {
                "id bigint PRIMARY KEY, placed_at timestamptz, basket uuid, customer text, address text, note text, \
                 amount numeric(12, 2) CHECK (amount >= 0), quantity integer, is_paid boolean"
                    .to_owned()
            }
            Self::Grocery => {
                "household_id bigint, store_id bigint, basket_id bigint, product_id bigint, quantity integer, \
                 sales_value numeric(12, 2), retail_disc numeric(12, 2), coupon_disc numeric(12, 2), \
                 coupon_match_disc numeric(12, 2), week integer, transaction_timestamp timestamp, \
                 PRIMARY KEY (basket_id, product_id)"
                    .to_owned()
            }
            Self::Events => "id bigint PRIMARY KEY".to_owned(),
            Self::Wide => (0..12).fold("id bigint PRIMARY KEY, day date".to_owned(), |columns, n| {
                format!("{columns}, n{n} integer, r{n} double precision, t{n} text, f{n} boolean")
            }),
        }
    }
}

impl Input {
    /// The wide file has a third of the rows.
    pub fn write(shape: Shape, rows: u64, flaw: Option<Flaw>) -> Result<Self> {
        eprintln!("writing the {} file", shape.name());
        let suffix = if shape == Shape::Events { ".jsonl" } else { ".csv" };
        let path = tempfile::Builder::new().suffix(suffix).tempfile()?.into_temp_path();
        let mut file = BufWriter::new(File::create(&path)?);
        let is_bad = |id: &u64| flaw.is_some() && id % 1000 == 500;
        let (keys, rejected): (Box<dyn Iterator<Item = u64>>, _) = match shape {
            Shape::Payments => {
                writeln!(file, "id,placed_at,basket,customer,address,note,amount,quantity,is_paid")?;
                (1..=rows).try_for_each(|id| payment(&mut file, id, flaw.filter(|_| is_bad(&id))))?;
                (Box::new((1..=rows).filter(|id| !is_bad(id))), (1..=rows).filter(is_bad).count() as u64)
            }
            Shape::Events => {
                (1..=rows).try_for_each(|id| event(&mut file, id))?;
                (Box::new(1..=rows), 0)
            }
            Shape::Grocery => (Box::new(grocery(&mut file)?.into_iter()), 0),
            Shape::Wide => {
                let names: Vec<_> = (0..12).map(|n| format!("n{n},r{n},t{n},f{n}")).collect();
                writeln!(file, "id,day,{}", names.join(","))?;
                (1..=rows / 3).try_for_each(|id| wide(&mut file, id))?;
                (Box::new(1..=rows / 3), 0)
            }
        };
        file.into_inner()?.sync_all()?;
        let (count, sum) = keys.fold((0, 0), |(count, sum), key| (count + 1_u64, sum + key));
        Ok(Self { shape, path, totals: format!("{count}|{sum}"), rejected })
    }
}

fn scramble(seed: u64) -> u64 {
    let mixed = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 8
}

fn payment(file: &mut impl Write, id: u64, flaw: Option<Flaw>) -> io::Result<()> {
    let basket = scramble(id);
    let random = scramble(id << 32);
    let key = if flaw == Some(Flaw::DuplicateKey) { (random % (id / 2)) * 2 + 1 } else { id };
    let cents = random % 50_000 + 1;
    let sign = if flaw == Some(Flaw::NegativeAmount) { "-" } else { "" };
    let note = match id % 4 {
        1 => "leave at the door",
        3 => r#""ring ""twice""""#,
        _ => "",
    };
    write!(
        file,
        "{key},2024-03-{:02}T{:02}:{:02}:{:02}Z,",
        id / 86_400 % 28 + 1,
        id / 3600 % 24,
        id / 60 % 60,
        id % 60
    )?;
    write!(file, "{:08x}-0000-4000-8000-{:012x},customer-{},", basket >> 24, random >> 8, basket % 9973)?;
    write!(file, "\"{} Main Street, Springfield\",{note},", basket % 997)?;
    writeln!(file, "{sign}{}.{:02},{},{}", cents / 100, cents % 100, random % 9 + 1, !random.is_multiple_of(3))
}

fn event(file: &mut impl Write, id: u64) -> io::Result<()> {
    let random = scramble(id);
    let other = scramble(id << 32);
    let pick = |shift: u32, choices: &[&'static str]| {
        choices.get((other >> shift) as usize % choices.len()).copied().unwrap_or_default()
    };
    let kind = pick(4, &["page_view", "click", "add_to_cart", "purchase"]);
    let country = pick(12, &["US", "DE", "BR", "IN", "JP"]);
    let device = pick(20, &["desktop", "mobile", "tablet"]);
    let tags: Vec<_> = (0..other % 4).map(|index| format!(r#""tag-{}""#, (random >> (8 * index)) % 50)).collect();
    let cents = random % 50_000;
    let amount = if other.is_multiple_of(3) { format!("{}.{:02}", cents / 100, cents % 100) } else { "null".into() };
    write!(
        file,
        r#"{{"id":{id},"uuid":"{:08x}-{:04x}-4000-8000-{:012x}","#,
        random >> 24,
        random & 0xffff,
        other >> 8
    )?;
    write!(file, r#""at_ms":{},"kind":"{kind}","#, 1_709_251_200_000 + id * 17)?;
    write!(file, r#""url":"https://shop.example.com/products/{}?ref=campaign-{}","#, random % 100_000, other % 97)?;
    write!(file, r#""user":{{"id":{},"country":"{country}","device":"{device}"}},"#, random % 1_000_003)?;
    writeln!(file, r#""tags":[{}],"amount":{amount}}}"#, tags.join(","))
}

fn wide(file: &mut impl Write, id: u64) -> io::Result<()> {
    write!(file, "{id},2024-{:02}-{:02}", id / 100_000 % 12 + 1, id / 3000 % 28 + 1)?;
    for group in 0..12 {
        let random = scramble(id * 12 + group);
        let range = 10_u64.pow(group as u32 % 6 + 1);
        let reading =
            if random.is_multiple_of(10) { String::new() } else { format!("{}.{:03}", random % 997, random % 991) };
        write!(file, ",{},{reading},tag-{},{}", random % range, (random >> 20) % range, random & 2 == 0)?;
    }
    writeln!(file)
}

/// Returns the first column.
fn grocery(file: &mut impl Write) -> Result<Vec<u64>> {
    let fetched = output(&mut Command::new(workspace().join("scripts/fetch-completejourney")))?;
    let text = fs::read_to_string(fetched.lines().last().context("the script printed no path")?)?;
    file.write_all(text.as_bytes())?;
    Ok(text.lines().filter_map(|line| line.split_once(',')?.0.parse().ok()).collect())
}
