//! Settings with a fixed set of named values. Each name is defined once and shared by every interface.

/// An enum whose values users select by name.
pub trait Choice: Copy + Send + Sync + 'static {
    /// All values, in display order.
    const ALL: &'static [Self];

    /// The value's name.
    fn as_str(self) -> &'static str;

    /// A one-sentence description of the value.
    fn about(self) -> &'static str;

    /// Looks up a value by name.
    fn parse(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|value| value.as_str() == name)
    }
}

/// Defines an enum that implements [`Choice`]. Each variant's doc comment becomes its user-visible description.
macro_rules! choice {
    (
        $(#[$attribute:meta])*
        pub enum $type:ident { $($(#[doc = $about:literal])+ $value:ident = $name:literal,)+ }
    ) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        pub enum $type {
            $($(#[doc = $about])+ #[serde(rename = $name)] $value,)+
        }

        impl $crate::Choice for $type {
            const ALL: &'static [Self] = &[$(Self::$value,)+];

            fn as_str(self) -> &'static str {
                match self { $(Self::$value => $name,)+ }
            }

            fn about(self) -> &'static str {
                match self { $(Self::$value => concat!($($about),+).trim(),)+ }
            }
        }

        impl std::fmt::Display for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str($crate::Choice::as_str(*self))
            }
        }
    };
}

pub(crate) use choice;
