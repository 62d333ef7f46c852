//! SQL values, owned and borrowed, and statements that carry them.

use serde::{Deserialize, Serialize};

/// A value of one of SQLite's five storage classes.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, derive_more::From)]
pub enum Value {
    /// SQL NULL.
    Null,
    /// 64-bit signed integer.
    #[from]
    Integer(i64),
    /// IEEE 754 double.
    #[from(f64, f32)]
    Real(f64),
    /// Text, UTF-8.
    #[from(String, &String, &str)]
    Text(String),
    /// Bytes.
    #[from(Vec<u8>, &[u8])]
    Blob(Vec<u8>),
}

/// Implements `From` for integer types that always fit an `i64`. Callers must convert `u64` and `usize` themselves.
macro_rules! integers {
    ($($type:ty),*) => {$(
        impl From<$type> for Value {
            fn from(value: $type) -> Self {
                Self::Integer(i64::from(value))
            }
        }
    )*};
}

// SQLite has no booleans: they are 0 and 1.
integers!(i8, i16, i32, u8, u16, u32, bool);

impl<const N: usize> From<&[u8; N]> for Value {
    fn from(value: &[u8; N]) -> Self {
        Self::Blob(value.to_vec())
    }
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

/// A value borrowed from the row that is being read.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum ValueRef<'row> {
    /// SQL NULL.
    Null,
    /// 64-bit signed integer.
    Integer(i64),
    /// IEEE 754 double.
    Real(f64),
    /// Text. SQLite does not promise that it is valid UTF-8.
    Text(&'row [u8]),
    /// Bytes.
    Blob(&'row [u8]),
}

impl Value {
    /// Returns the same value, without a copy of its bytes.
    pub fn borrowed(&self) -> ValueRef<'_> {
        match self {
            Self::Null => ValueRef::Null,
            Self::Integer(value) => ValueRef::Integer(*value),
            Self::Real(value) => ValueRef::Real(*value),
            Self::Text(text) => ValueRef::Text(text.as_bytes()),
            Self::Blob(bytes) => ValueRef::Blob(bytes),
        }
    }
}

impl ValueRef<'_> {
    /// Returns an owned copy. Invalid UTF-8 in text is replaced by U+FFFD.
    pub fn to_owned(self) -> Value {
        match self {
            Self::Null => Value::Null,
            Self::Integer(integer) => Value::Integer(integer),
            Self::Real(real) => Value::Real(real),
            Self::Text(bytes) => Value::Text(String::from_utf8_lossy(bytes).into_owned()),
            Self::Blob(bytes) => Value::Blob(bytes.to_vec()),
        }
    }
}

/// SQL text with the values of its parameters, in order.
///
/// The text may hold several statements; then only the last may have parameters.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Statement {
    /// The text.
    pub sql: String,
    /// Values for `?`, `?NNN`, `:a`, `@a`, `$a`, by position.
    pub params: Vec<Value>,
}

/// Makes a statement that has no parameters.
pub fn without_params(sql: impl Into<String>) -> Statement {
    Statement {
        sql: sql.into(),
        params: Vec::new(),
    }
}
