//! Objects are data keys that Keyward stores under a KMS key, for KMIP (`docs/decisions/0041-objects.md`).
//!
//! * `rows.rs` has an object, and `attributes.rs` its attributes. `index.rs` finds objects, and `uses.rs` has their last uses.
//! * `clients.rs` has the principals that may get their content, and `port.rs` the certificate that those see.
//! * `command.rs` lists the changes, and `apply.rs` makes those of objects.
//! * `merge.rs` joins what two histories or two Regions know of an object, and `replicas.rs` exchanges objects with Regions.

mod apply;
mod attributes;
pub(crate) mod clients;
mod command;
mod index;
mod merge;
pub(crate) mod port;
pub(crate) mod replicas;
pub(crate) mod rows;
pub(crate) mod uses;

pub use attributes::Attributes;
pub use clients::{ClientCertificate, KmipClient};
pub use command::{ObjectChange, ObjectCommand, Transition};
pub(super) use index::{Objects, check};
pub use port::PortCertificate;
pub use replicas::{ObjectCursor, ObjectPage};
pub use rows::{Object, ObjectDates, ObjectForm, ObjectKind, ObjectState};
pub use uses::ObjectUse;
