//! Shortens the compiler's proofs of `Send` and `Sync`.

/// Implements `Send` and `Sync` for a struct, and fails to compile unless the list has all its fields and each of them is both.
///
/// This changes only the build time. For each future that refers to a struct, the compiler otherwise visits all the types that the struct
/// contains. For a node, that takes 0.2 s per request handler.
#[macro_export]
macro_rules! impl_send_and_sync {
    ($name:ident { $($field:ident),+ $(,)? }) => {
        const _: fn(&$name) = |$name { $($field),+ }| {
            const fn check<T: Send + Sync>(_: &T) {}
            $(check($field);)+
        };
        // SAFETY: Every field is `Send`, as the function above proves.
        unsafe impl Send for $name {}
        // SAFETY: Every field is `Sync`, as the function above proves.
        unsafe impl Sync for $name {}
    };
}
