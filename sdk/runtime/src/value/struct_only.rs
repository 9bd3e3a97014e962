//! The common part of the serializers that only inspect a struct.

/// Defines the items of a `Serializer` that fails with `fmt::Error` for anything but a struct. It looks inside `Some`
/// and newtypes. The caller defines `Ok` and `serialize_struct`.
macro_rules! reject_all_but_structs {
    () => {
        type Error = fmt::Error;
        type SerializeStruct = Self;
        type SerializeMap = Impossible<Self::Ok, fmt::Error>;
        type SerializeSeq = Self::SerializeMap;
        type SerializeTuple = Self::SerializeMap;
        type SerializeTupleStruct = Self::SerializeMap;
        type SerializeTupleVariant = Self::SerializeMap;
        type SerializeStructVariant = Self::SerializeMap;

        reject_all_but_structs!(Self::Ok: serialize_bool(bool), serialize_char(char), serialize_str(&str),
            serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_f32(f32),
            serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_f64(f64),
            serialize_bytes(&[u8]), serialize_none(), serialize_unit(), serialize_unit_struct(&'static str),
            serialize_unit_variant(&'static str, u32, &'static str));
        reject_all_but_structs!(Self::SerializeMap: serialize_map(Option<usize>), serialize_seq(Option<usize>),
            serialize_tuple(usize), serialize_tuple_struct(&'static str, usize),
            serialize_tuple_variant(&'static str, u32, &'static str, usize),
            serialize_struct_variant(&'static str, u32, &'static str, usize));

        fn serialize_newtype_variant<T: ?Sized>(self, _: &str, _: u32, _: &str, _: &T) -> Result<Self::Ok, fmt::Error> {
            Err(fmt::Error)
        }

        fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Self::Ok, fmt::Error> {
            value.serialize(self)
        }

        fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result<Self::Ok, fmt::Error> {
            value.serialize(self)
        }
    };
    ($result:ty: $($method:ident($($argument:ty),*)),*) => {
        $(fn $method(self, $(_: $argument),*) -> Result<$result, fmt::Error> {
            Err(fmt::Error)
        })*
    };
}

pub(super) use reject_all_but_structs;
