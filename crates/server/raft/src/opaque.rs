//! Hides a large type from the compiler's proofs of `Send` and `Sync`.
//!
//! Every future that refers to a node needs the proof that the node is `Sync`, which visits every
//! type inside it: all rows, all commands and all of openraft. Inside an `#[async_trait]` method the
//! compiler does not cache that proof, so it repeats it thousands of times for the gRPC services.
//! Behind a trait object, the proof takes one step.

use std::ops::Deref;

/// A value that is reached through one virtual call.
pub(crate) struct Opaque<T>(Box<dyn Deref<Target = T> + Send + Sync>);

impl<T> Opaque<T> {
    /// Takes a `Box` or an `Arc` with the value.
    pub(crate) fn new(pointer: impl Deref<Target = T> + Send + Sync + 'static) -> Self {
        Self(Box::new(pointer))
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}
