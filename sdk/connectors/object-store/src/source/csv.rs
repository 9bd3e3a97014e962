//! Builds Arrow columns from CSV cells.

use std::{borrow::Cow, collections::HashMap, sync::Arc};

use arrow_array::{
    ArrayRef, ArrowPrimitiveType, PrimitiveArray, RecordBatch,
    builder::{BooleanBuilder, PrimitiveBuilder, StringBuilder},
    new_null_array,
    types::{
        Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, UInt8Type, UInt16Type,
        UInt32Type, UInt64Type,
    },
};
use arrow_schema::{DataType, FieldRef, Schema};
use ratified_files::{BatchError, CsvRows};
use ratified_runtime::{author::UnknownFields, spi::PlainDecimal};
use serde::de::DeserializeOwned;

use super::{ArrowFormat, convert_records};
use crate::{arrow::temporal::Temporal, shown::quoted};

pub(super) fn convert(format: &ArrowFormat, rows: &CsvRows<'_>) -> Result<RecordBatch, BatchError> {
    let fields = format.schema.fields();
    let mut bound = Vec::with_capacity(fields.len());
    let mut arrays = vec![None; fields.len()];
    let by_name = || fields.iter().enumerate().rev().map(|(slot, field)| (field.name().as_str(), (slot, field)));
    let mut slots: Option<HashMap<&str, (usize, &FieldRef)>> = None;
    let mut is_bound = vec![false; fields.len()];
    for (index, name) in rows.columns() {
        // The schema usually has the file's order.
        let in_place = fields.get(index).filter(|field| field.name() == name).map(|field| (index, field));
        match in_place.or_else(|| slots.get_or_insert_with(|| by_name().collect()).get(name).copied()) {
            Some((slot, field)) => {
                if let Some(is_bound) = is_bound.get_mut(slot) {
                    *is_bound = true;
                }
                bound.push((slot, Column { rows, index, field, keeps_empty_text: format.keeps_empty_text }))
            }
            None if format.unknown_fields == UnknownFields::Ignore => {}
            None => {
                return Err(BatchError::Unusable(format!(
                    "column {} is not in the schema; add it, or set ignore_column",
                    quoted(name)
                )));
            }
        }
    }
    if let Some((field, _)) = fields.iter().zip(is_bound).find(|(field, is_bound)| !is_bound && !field.is_nullable()) {
        return Err(BatchError::MissingColumn(field.name().clone()));
    }
    // In the file's order, so that a row with two bad cells gets the reason that a struct gives.
    for (slot, column) in bound {
        if let Some(array) = arrays.get_mut(slot) {
            *array = Some(column.build()?);
        }
    }
    // Absent columns share their nulls, because the size of the input does not bound them.
    let mut nulls: HashMap<DataType, ArrayRef> = HashMap::new();
    let or_null = |(array, field): (Option<ArrayRef>, &FieldRef)| {
        let new = || new_null_array(field.data_type(), rows.count());
        array.unwrap_or_else(|| nulls.entry(field.data_type().clone()).or_insert_with(new).clone())
    };
    RecordBatch::try_new(format.schema.clone(), arrays.into_iter().zip(fields).map(or_null).collect())
        .map_err(|error| BatchError::Unusable(format!("cannot build a batch of this schema: {error}")))
}

struct Column<'a> {
    rows: &'a CsvRows<'a>,
    index: usize,
    field: &'a FieldRef,
    keeps_empty_text: bool,
}

impl Column<'_> {
    fn build(&self) -> Result<ArrayRef, BatchError> {
        let plain = match *self.field.data_type() {
            DataType::Utf8 => return Ok(self.strings()),
            DataType::Boolean => return self.booleans(),
            DataType::Int8 => return self.numbers::<Int8Type>(),
            DataType::Int16 => return self.numbers::<Int16Type>(),
            DataType::Int32 => return self.numbers::<Int32Type>(),
            DataType::Int64 => return self.numbers::<Int64Type>(),
            DataType::UInt8 => return self.numbers::<UInt8Type>(),
            DataType::UInt16 => return self.numbers::<UInt16Type>(),
            DataType::UInt32 => return self.numbers::<UInt32Type>(),
            DataType::UInt64 => return self.numbers::<UInt64Type>(),
            DataType::Float32 => return self.numbers::<Float32Type>(),
            DataType::Float64 => return self.numbers::<Float64Type>(),
            DataType::Decimal128(precision, scale) => self.decimals(precision, scale),
            ref other => Temporal::of(other).and_then(|temporal| self.times(temporal)),
        };
        plain.map_or_else(|| self.general(), Ok)
    }

    /// `None` for a null.
    #[inline]
    fn text(&self, row: usize) -> Option<&str> {
        Some(self.rows.text(row, self.index)).filter(|text| !text.is_empty() || !self.field.is_nullable())
    }

    fn strings(&self) -> ArrayRef {
        let rows = 0..self.rows.count();
        let bytes = rows.clone().map(|row| self.rows.text(row, self.index).len()).sum();
        let mut builder = StringBuilder::with_capacity(rows.len(), bytes);
        rows.for_each(|row| builder.append_option(self.text(row).or(self.keeps_empty_text.then_some(""))));
        Arc::new(builder.finish())
    }

    fn booleans(&self) -> Result<ArrayRef, BatchError> {
        let mut builder = BooleanBuilder::with_capacity(self.rows.count());
        for row in 0..self.rows.count() {
            let parse = |text: &str| {
                // Booleans are unpredictable, so the usual spellings share one branch.
                let is_true = text.len() == 4;
                let usual = std::hint::select_unpredictable(is_true, "true", "false");
                if text == usual { Ok(is_true) } else { self.rows.parse(row, self.index) }
            };
            builder.append_option(self.text(row).map(parse).transpose()?);
        }
        Ok(Arc::new(builder.finish()))
    }

    #[inline]
    fn primitives<T: ArrowPrimitiveType, E>(
        &self,
        parse: impl Fn(usize, &str) -> Result<T::Native, E>,
    ) -> Result<PrimitiveArray<T>, E> {
        let mut builder = PrimitiveBuilder::<T>::with_capacity(self.rows.count());
        for row in 0..self.rows.count() {
            builder.append_option(self.text(row).map(|text| parse(row, text)).transpose()?);
        }
        Ok(builder.finish())
    }

    fn numbers<T: ArrowPrimitiveType<Native: DeserializeOwned>>(&self) -> Result<ArrayRef, BatchError> {
        Ok(Arc::new(self.primitives::<T, _>(|row, _| self.rows.parse(row, self.index))?))
    }

    /// `None` if a cell needs the general rules.
    fn decimals(&self, precision: u8, scale: i8) -> Option<ArrayRef> {
        let limit = 10_u128.checked_pow(precision.into())?;
        let places = u32::try_from(scale).ok()?;
        let parse = |text: &str| {
            let number = PlainDecimal::parse(text.as_bytes()).filter(|_| !self.rows.has_decimal_comma())?;
            let units = i128::from(number.units) * i128::from(10_i64.checked_pow(places.checked_sub(number.scale)?)?);
            (units.unsigned_abs() < limit).then_some(units)
        };
        let array = self.primitives::<Decimal128Type, _>(|_, text| parse(text).ok_or(())).ok()?;
        Some(Arc::new(array.with_precision_and_scale(precision, scale).ok()?))
    }

    /// `None` if a cell is invalid.
    fn times(&self, temporal: Temporal) -> Option<ArrayRef> {
        let kind = self.field.data_type();
        let counts = self.primitives::<Int64Type, _>(|_, text| temporal.parse(text)).ok()?;
        match kind.primitive_width()? {
            4 => arrow_cast::cast(&counts.unary::<_, Int32Type>(|count| count as i32), kind).ok(),
            _ => Some(arrow_array::make_array(
                arrow_array::Array::into_data(counts).into_builder().data_type(kind.clone()).build().ok()?,
            )),
        }
    }

    /// Converts the cells as a sink converts strings.
    fn general(&self) -> Result<ArrayRef, BatchError> {
        let is_decimal = matches!(self.field.data_type(), DataType::Decimal128(..));
        let is_text =
            matches!(self.field.data_type(), DataType::LargeUtf8 | DataType::Utf8View | DataType::Dictionary(..));
        let cell = |row| match self.text(row) {
            Some(text) if is_decimal && self.rows.has_decimal_comma() && text.contains('.') => {
                Err(self.rows.invalid(row, self.index, "with decimal_comma, a number cannot contain a point"))
            }
            Some(text) if is_decimal && self.rows.has_decimal_comma() => {
                Ok((Some(text.trim().replace(',', ".").into()),))
            }
            Some(text) if is_decimal => Ok((Some(text.trim().into()),)),
            text => Ok((text.or((is_text && self.keeps_empty_text).then_some("")).map(Cow::Borrowed),)),
        };
        let cells: Vec<_> = (0..self.rows.count()).map(cell).collect::<Result<_, _>>()?;
        let schema = Arc::new(Schema::new([self.field.clone()]));
        Ok(convert_records(&schema, &cells, UnknownFields::Stop)?.column(0).clone())
    }
}
