//! Enums whose variants have one name in arguments, in output and in stored data.

/// Declares an enum whose variants users write by name.
macro_rules! named_enum {
    ($(#[$doc:meta])* $name:ident, $what:literal { $($variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
        pub enum $name { $(#[serde(rename = $text)] $variant,)* }

        impl std::fmt::Display for $name {
            fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                out.pad(match self { $(Self::$variant => $text,)* })
            }
        }

        impl std::str::FromStr for $name {
            type Err = $crate::parse::ParseError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                let accepted = || format!("write one of {}", [$($text),*].join(", "));
                match text {
                    $($text => Ok(Self::$variant),)*
                    _ => Err($crate::parse::ParseError::new($what, text, "it is unknown", accepted())),
                }
            }
        }
    };
}
pub(crate) use named_enum;
