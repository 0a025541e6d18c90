//! Replacements for `eprint!` and `eprintln!`, which panic if standard error is closed or full.
//!
//! Each binary imports them at its root with `#[macro_use]`, so that they replace the standard macros in all its modules.

/// Prints to standard error. A failure is ignored, because there is no other place to report it.
#[doc(hidden)]
#[macro_export]
macro_rules! eprint {
    ($($arguments:tt)*) => {{
        let _ = ::std::io::Write::write_fmt(&mut ::std::io::stderr(), ::std::format_args!($($arguments)*));
    }};
}

/// Like `eprint!`, with a final line break.
#[doc(hidden)]
#[macro_export]
macro_rules! eprintln {
    () => {
        $crate::eprint!("\n")
    };
    ($($arguments:tt)*) => {
        $crate::eprint!("{}\n", ::std::format_args!($($arguments)*))
    };
}
