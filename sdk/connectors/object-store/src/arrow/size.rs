//! The decoded size of rows.

use arrow_array::{Array, OffsetSizeTrait, RecordBatch, cast::AsArray as _};
use arrow_schema::DataType;

const VIEW_BYTES: usize = 16;

/// The size of the rows with dictionaries unpacked, and without the rest of any buffers that they share with other
/// batches.
pub fn data_bytes(batch: &RecordBatch) -> usize {
    batch.columns().iter().map(|column| array_bytes(column)).sum()
}

fn array_bytes(array: &dyn Array) -> usize {
    let views = |lengths: &mut dyn Iterator<Item = u32>| lengths.map(|length| VIEW_BYTES + length as usize).sum();
    match array.data_type() {
        DataType::Utf8View => views(&mut array.as_string_view().lengths()),
        DataType::BinaryView => views(&mut array.as_binary_view().lengths()),
        DataType::Struct(_) => array.as_struct().columns().iter().map(|child| array_bytes(child)).sum(),
        DataType::List(_) => items_bytes(array.as_list::<i32>().value_offsets(), array.as_list::<i32>().values()),
        DataType::LargeList(_) => items_bytes(array.as_list::<i64>().value_offsets(), array.as_list::<i64>().values()),
        DataType::FixedSizeList(..) => array_bytes(array.as_fixed_size_list().values()),
        DataType::Map(..) => items_bytes(array.as_map().value_offsets(), array.as_map().entries()),
        DataType::Dictionary(..) => dictionary_bytes(array),
        _ => array.to_data().get_slice_memory_size().unwrap_or_default(),
    }
}

fn items_bytes<O: OffsetSizeTrait>(offsets: &[O], items: &dyn Array) -> usize {
    let [first, last] = [offsets.first(), offsets.last()].map(|offset| offset.map_or(0, |offset| offset.as_usize()));
    size_of_val(offsets) + array_bytes(&items.slice(first, last - first))
}

fn dictionary_bytes(array: &dyn Array) -> usize {
    let dictionary = array.as_any_dictionary();
    let values = dictionary.values();
    if values.is_empty() {
        return array.len();
    }
    let length: Box<dyn Fn(usize) -> usize> = match values.data_type() {
        DataType::Utf8 => Box::new(|key| values.as_string::<i32>().value(key).len()),
        DataType::LargeUtf8 => Box::new(|key| values.as_string::<i64>().value(key).len()),
        DataType::Utf8View => Box::new(|key| values.as_string_view().value(key).len()),
        DataType::Binary => Box::new(|key| values.as_binary::<i32>().value(key).len()),
        DataType::LargeBinary => Box::new(|key| values.as_binary::<i64>().value(key).len()),
        _ => return array.len() * (array_bytes(values) / values.len()),
    };
    dictionary.normalized_keys().into_iter().map(|key| size_of::<i32>() + length(key)).sum()
}

#[cfg(test)]
mod tests {
    use arrow_array::{
        DictionaryArray, ListArray, StringViewArray,
        types::{Int8Type, Int64Type},
    };

    use super::*;

    #[test]
    fn a_slice_counts_its_own_values_in_full() {
        let long = "x".repeat(1000);
        let texts = ["a", &long, &long];
        let dictionary = DictionaryArray::<Int8Type>::from_iter(texts);
        assert_eq!([array_bytes(&dictionary.slice(0, 1)), array_bytes(&dictionary.slice(1, 2))], [5, 2008]);
        assert_eq!(array_bytes(&StringViewArray::from_iter_values(texts).slice(0, 2)), 1033);
        let lists = ListArray::from_iter_primitive::<Int64Type, _, _>([Some(vec![Some(1); 1000]), Some(vec![Some(1)])]);
        assert_eq!(array_bytes(&lists.slice(1, 1)), 16);
    }
}
