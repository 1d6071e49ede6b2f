//! Tests the formats of this crate against `tests/formats`.
