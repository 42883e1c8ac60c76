//! Statement parameters. To bind another type, or a `Vec` or `Option` of it, implement [`Scalar`].

use std::borrow::Cow;

use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::FileId;

use crate::codec::{to_integer, to_limit};
use crate::model::{Holder, Shard};

/// The values of `$1`, `$2` and so on. A statement need not use all of them.
pub(crate) type Params<'a> = &'a [&'a dyn ToParam];

/// A column type that both Postgres and SQLite support. Each parameter states its type, because
/// Postgres needs a type even for a NULL or an empty array.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SqlType {
    Bool,
    Int32,
    Integer,
    Text,
    Bytes,
}

/// A value of an [`SqlType`].
#[derive(Clone)]
pub(crate) enum Value<'a> {
    Null,
    Bool(bool),
    Integer(i64),
    Text(Cow<'a, str>),
    Bytes(Cow<'a, [u8]>),
}

impl Value<'_> {
    pub(crate) fn into_owned(self) -> Value<'static> {
        match self {
            Value::Null => Value::Null,
            Value::Bool(value) => Value::Bool(value),
            Value::Integer(value) => Value::Integer(value),
            Value::Text(text) => Value::Text(text.into_owned().into()),
            Value::Bytes(bytes) => Value::Bytes(bytes.into_owned().into()),
        }
    }
}

/// A parameter, in the form that a backend binds.
pub(crate) enum Param<'a> {
    Scalar(SqlType, Value<'a>),
    /// An array of values of one type. SQLite has no arrays, so it receives a JSON array, with byte
    /// strings in hex.
    Array(SqlType, Vec<Value<'a>>),
    Repeated(Repeated),
}

/// A parameter that repeats a space's row number `count` times, to match the length of another
/// array parameter. Postgres receives an array, and SQLite receives the number once.
///
/// If Postgres received the number as a single value, a plan that it made for an empty table would
/// search all rows of the space instead of looking up each whole key.
#[derive(Clone, Copy)]
pub(crate) struct Repeated {
    pub(crate) space: i64,
    pub(crate) count: usize,
}

impl Repeated {
    pub(crate) fn new<T>(space: i64, rows: &[T]) -> Repeated {
        let count = rows.len();
        Repeated { space, count }
    }
}

/// A type that can be passed as a parameter of an SQL statement.
pub(crate) trait ToParam: Sync {
    fn to_param(&self) -> Param<'_>;
}

/// A type that can be passed to an SQL statement as a single value, as opposed to an array.
pub(crate) trait Scalar: Sync {
    const TYPE: SqlType;
    fn value(&self) -> Value<'_>;
}

impl<T: Scalar> ToParam for T {
    fn to_param(&self) -> Param<'_> {
        Param::Scalar(T::TYPE, self.value())
    }
}

impl<T: Scalar> ToParam for &[T] {
    fn to_param(&self) -> Param<'_> {
        Param::Array(T::TYPE, self.iter().map(T::value).collect())
    }
}

impl<T: Scalar> ToParam for Vec<T> {
    fn to_param(&self) -> Param<'_> {
        Param::Array(T::TYPE, self.iter().map(T::value).collect())
    }
}

impl ToParam for Repeated {
    fn to_param(&self) -> Param<'_> {
        Param::Repeated(*self)
    }
}

impl<T: Scalar> Scalar for Option<T> {
    const TYPE: SqlType = T::TYPE;

    fn value(&self) -> Value<'_> {
        self.as_ref().map_or(Value::Null, T::value)
    }
}

impl<T: Scalar + ?Sized> Scalar for &T {
    const TYPE: SqlType = T::TYPE;

    fn value(&self) -> Value<'_> {
        T::value(self)
    }
}

impl Scalar for i32 {
    const TYPE: SqlType = SqlType::Int32;

    fn value(&self) -> Value<'_> {
        Value::Integer(i64::from(*self))
    }
}

macro_rules! impl_scalar {
    ($($type:ty => $variant:ident, |$value:ident| $convert:expr;)*) => {$(
        impl Scalar for $type {
            const TYPE: SqlType = SqlType::$variant;

            fn value(&self) -> Value<'_> {
                let $value = self;
                Value::$variant($convert)
            }
        }
    )*};
}

impl_scalar! {
    bool => Bool, |value| *value;
    i16 => Integer, |value| i64::from(*value);
    i64 => Integer, |value| *value;
    u32 => Integer, |value| i64::from(*value);
    u64 => Integer, |value| to_integer(*value);
    usize => Integer, |value| to_limit(*value);
    Shard => Integer, |shard| i64::from(shard.0);
    str => Text, |text| Cow::Borrowed(text);
    String => Text, |text| Cow::Borrowed(text);
    Did => Text, |did| did.to_string().into();
    SubscriptionId => Text, |id| id.to_string().into();
    [u8] => Bytes, |bytes| Cow::Borrowed(bytes);
    Vec<u8> => Bytes, |bytes| Cow::Borrowed(bytes);
    [u8; 16] => Bytes, |bytes| Cow::Borrowed(bytes);
    [u8; 32] => Bytes, |bytes| Cow::Borrowed(bytes);
    [u8; 40] => Bytes, |bytes| Cow::Borrowed(bytes);
    ContentId => Bytes, |id| Cow::Borrowed(id.digest());
    FileId => Bytes, |id| Cow::Borrowed(id.as_bytes());
    Holder => Bytes, |holder| Cow::Borrowed(&holder.0);
}

/// Projects one column of `rows` into an array parameter.
pub(crate) fn column<'a, R, T>(rows: &'a [R], project: impl Fn(&'a R) -> T) -> Vec<T> {
    rows.iter().map(project).collect()
}

/// Returns the value for `$n` in the condition `id > $n`, which selects the page of ids that
/// follows `after`. If `after` is `None`, the value is the empty byte string, which sorts before
/// every id.
pub(crate) fn id_cursor(after: Option<&ContentId>) -> &[u8] {
    after.map_or(&[], |id| id.digest())
}
