//! Compile-time tests that secret types do not implement traits that could leak them.

/// Fails to compile when the type implements the trait: the path below is ambiguous then.
macro_rules! never_implements {
    ($type:ty: $($bound:tt)+) => {
        const _: fn() = || {
            struct Implemented;
            trait AmbiguousIfImplemented<A> {
                fn probe() {}
            }
            impl<T: ?Sized> AmbiguousIfImplemented<()> for T {}
            impl<T: ?Sized + $($bound)+> AmbiguousIfImplemented<Implemented> for T {}
            let _ = <$type as AmbiguousIfImplemented<_>>::probe;
        };
    };
}

macro_rules! secret_types {
    ($($type:ty),+) => {$(
        never_implements!($type: std::fmt::Debug);
        never_implements!($type: std::fmt::Display);
        never_implements!($type: Clone);
        never_implements!($type: serde::Serialize);
    )+};
}
