//! The XKS proxy API.
