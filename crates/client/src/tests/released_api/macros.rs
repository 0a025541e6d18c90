//! Macros that turn a declaration of the released API into code that compiles only if the declaration still holds.
//!
//! None of the generated code is ever run. Each declaration may use the lifetime `'a`.

#![allow(unused_macros, reason = "duramenctl includes this file too, and needs only some of the macros")]

/// Checks that the types satisfy the bounds, and that they are `Send`, `Sync` and `Unpin`.
macro_rules! implements {
    ($($type:ty),+ : $($bounds:tt)+) => {
        const _: () = {
            const fn check<T: Send + Sync + Unpin + $($bounds)+>() {}
            $(check::<$type>();)+
        };
    };
}

/// Checks the types of constants.
macro_rules! constants {
    ($($path:path : $type:ty;)+) => {
        $(const _: $type = $path;)+
    };
}

/// Checks the signatures of functions by coercing them to function pointers.
macro_rules! functions {
    ($($path:path : $signature:ty;)+) => {
        $(const _: () = {
            fn _check<'a>(_: &'a ()) -> $signature {
                $path
            }
        };)+
    };
}

/// Like `functions!`, but also checks that the functions are `const`.
macro_rules! const_functions {
    ($($path:path : fn($($argument:ty),*) -> $output:ty;)+) => {
        functions! { $($path: fn($($argument),*) -> $output;)+ }
        $(const _: () = {
            const fn _argument<T>() -> T {
                unreachable!()
            }
            const fn _check<'a>(_: &'a ()) -> impl Sized {
                $path($(_argument::<$argument>()),*)
            }
        };)+
    };
}

/// Checks the argument and output types of async functions, and that their futures are `Send`.
macro_rules! async_functions {
    ($($path:path : fn($($name:ident : $argument:ty),*) -> $output:ty;)+) => {
        $(const _: () = {
            fn _require_send(_: impl Future<Output = $output> + Send) {}
            fn _check($($name: $argument),*) {
                _require_send($path($($name),*));
            }
        };)+
    };
}

/// Checks the types of the variables that a pattern has bound. They pass through a tuple, so that no coercion applies.
macro_rules! bindings {
    ($($name:ident : $type:ty,)*) => {{
        let bound = ((), $($name,)*);
        let _: ((), $($type,)*) = bound;
    }};
}

/// Checks that structs have exactly these fields.
macro_rules! exhaustive_structs {
    ($($name:ident $(<$parameter:tt>)? { $($field:ident : $type:ty),+ $(,)? })+) => {
        $(const _: () = {
            fn _check<'a>(_: &'a (), value: $name $(<$parameter>)?) {
                let $name { $($field),+ } = value;
                bindings!($($field: $type,)+)
            }
        };)+
    };
}

/// Checks that structs have at least these fields.
macro_rules! extensible_structs {
    ($($name:ident $(<$parameter:tt>)? { $($field:ident : $type:ty),+ $(,)? })+) => {
        $(const _: () = {
            fn _check<'a>(_: &'a (), value: $name $(<$parameter>)?) {
                let $name { $($field,)+ .. } = value;
                bindings!($($field: $type,)+)
            }
        };)+
    };
}

/// Checks that enums have exactly these variants, with exactly these fields. The fields of a tuple variant need arbitrary names.
macro_rules! exhaustive_enums {
    ($($name:ident $(<$parameter:tt>)? {
        $($variant:ident $(($($item:ident : $item_type:ty),+))? $({ $($field:ident : $type:ty),+ })?),+ $(,)?
    })+) => {
        $(const _: () = {
            fn _check<'a>(_: &'a (), value: $name $(<$parameter>)?) {
                match value {
                    $($name::$variant $(($($item),+))? $({ $($field),+ })? => {
                        bindings!($($($item: $item_type,)+)? $($($field: $type,)+)?)
                    })+
                }
            }
        };)+
    };
}

/// Checks that enums have at least these variants, with at least these named fields.
macro_rules! extensible_enums {
    ($($name:ident {
        $($variant:ident $(($($item:ident : $item_type:ty),+))? $({ $($field:ident : $type:ty),+ })?),+ $(,)?
    })+) => {
        $($(const _: fn($name) = |value| {
            if let $name::$variant $(($($item),+))? $({ $($field,)+ .. })? = value {
                bindings!($($($item: $item_type,)+)? $($($field: $type,)+)?)
            }
        };)+)+
    };
}
