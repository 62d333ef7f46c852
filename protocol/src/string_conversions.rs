//! The conversions by which serde reads and writes a type as its text.

/// Implements `TryFrom<String>` by `FromStr`. With `both`, it also implements the conversion to `String` by `Display`.
#[doc(hidden)]
#[macro_export]
macro_rules! string_conversions {
    ($type:ty) => {
        impl TryFrom<String> for $type {
            type Error = <Self as std::str::FromStr>::Err;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                text.parse()
            }
        }
    };
    ($type:ty, both) => {
        $crate::string_conversions!($type);

        impl From<$type> for String {
            fn from(value: $type) -> Self {
                value.to_string()
            }
        }
    };
}
