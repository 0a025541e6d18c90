//! The view of a setting that the loader, the validation and the reference page share, and the macro that declares a section.

use super::value::Value;

/// A setting's key and documentation, with mutable access to its value.
pub(super) struct Setting<'a> {
    /// `section.key`.
    pub(super) key: &'static str,
    /// The field's documentation, as written.
    pub(super) doc: &'static str,
    pub(super) limits: Option<ValidRange>,
    pub(super) value: &'a mut dyn Value,
}

/// The inclusive range of valid values.
pub(super) struct ValidRange {
    pub(super) lowest: String,
    pub(super) highest: String,
    /// Whether the current value is within the range.
    pub(super) in_range: bool,
}

impl ValidRange {
    pub(super) fn of<T: Value + PartialOrd>(value: &T, lowest: &T, highest: &T) -> Self {
        Self {
            lowest: lowest.show().unwrap_or_default(),
            highest: highest.show().unwrap_or_default(),
            // An unset value is always in range.
            in_range: value.show().is_none() || (value >= lowest && value <= highest),
        }
    }
}

/// Declares a section: its struct with documented public fields, their defaults, and its list of settings.
///
/// Each field is written `field: Type = default;` or, with an inclusive range, `field: Type = default, in lowest => highest;`.
macro_rules! section {
    (
        $(#[doc = $about:literal])+
        $name:ident [$section:literal] {
            $( $(#[doc = $doc:literal])+ $field:ident: $type:ty = $default:expr $(, in $low:expr => $high:expr)?; )+
        }
    ) => {
        $(#[doc = $about])+
        #[derive(Debug, Clone, PartialEq)]
        pub struct $name {
            $( $(#[doc = $doc])+ pub $field: $type, )+
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $( $field: $default, )+ }
            }
        }

        impl $name {
            pub(super) const NAME: &'static str = $section;
            pub(super) const ABOUT: &'static str = concat!($($about, "\n"),+);

            pub(super) fn settings(&mut self) -> Vec<$crate::section::Setting<'_>> {
                vec![$(
                    $crate::section::Setting {
                        key: concat!($section, ".", stringify!($field)),
                        doc: concat!($($doc, "\n"),+),
                        limits: $crate::section::limits!(self.$field $(, $low => $high)?),
                        value: &mut self.$field,
                    }
                ),+]
            }
        }
    };
}

macro_rules! limits {
    ($field:expr) => {
        None
    };
    ($field:expr, $low:expr => $high:expr) => {
        Some($crate::section::ValidRange::of(&$field, &$low, &$high))
    };
}

pub(super) use {limits, section};
