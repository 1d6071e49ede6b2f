//! The responses of [actions](crate::actions), which nodes write and clients read. Their members have
//! the names of AWS's reference, or of `docs/reference`. Times are in RFC 3339.
//!
//! A member that an earlier node lacks gets its default, so that default must claim nothing.

#![allow(missing_docs)]

use std::any::TypeId;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use zeroize::Zeroize;

/// Declares objects. The members after `if_any` are options, which are left out instead of being null.
macro_rules! objects {
    ($($(#[$doc:meta])* $name:ident { $($(#[$about:meta])* $member:ident: $type:ty),* $(,)? }
        $(+ if_any { $($(#[$more:meta])* $optional:ident: $inner:ty),+ $(,)? })?)+) => {$(
        $(#[$doc])*
        #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
        #[serde(default, rename_all = "PascalCase")]
        pub struct $name {
            $($(#[$about])* pub $member: $type,)*
            $($($(#[$more])* #[serde(skip_serializing_if = "Option::is_none")] pub $optional: Option<$inner>,)+)?
        }

        impl $crate::responses::Response for $name {}
    )+};
}

/// Names the member that has the items of a page.
macro_rules! pages {
    ($($name:ident.$items:ident: $item:ty;)+) => {$(
        impl $crate::responses::Paged for $name {
            type Item = $item;

            fn items(&mut self) -> &mut Vec<$item> {
                &mut self.$items
            }

            fn marker(&self) -> Option<&str> {
                self.marker.as_deref()
            }
        }
    )+};
}

/// Declares lists in the form of IAM's.
macro_rules! lists {
    ($($name:ident.$items:ident: $item:ty;)+) => {$(
        objects! { $name { $items: Vec<$item>, is_truncated: bool, marker: Option<String> } }
        pages! { $name.$items: $item; }

        impl $name {
            #[must_use]
            pub fn of(($items, marker): (Vec<$item>, Option<String>)) -> Self {
                Self { $items, is_truncated: marker.is_some(), marker }
            }
        }
    )+};
}

mod access;
mod approvals;
mod gap;
mod iam;
mod review;
mod searches;
mod sessions;
mod usage;

pub use self::{
    access::*, approvals::*, gap::*, iam::*, review::*, searches::*, sessions::*, usage::*,
};
pub use crate::request_review::RequestReview;

/// What an action returns, or a part of that.
pub trait Response: Serialize + DeserializeOwned + Send + 'static {}

impl Response for RequestReview {}

/// A response that can have further pages.
pub trait Paged: Response {
    type Item: Send;

    fn items(&mut self) -> &mut Vec<Self::Item>;
    /// Returns the marker of the next page, or `None` on the last page.
    fn marker(&self) -> Option<&str>;
}

/// The response of a change that returns nothing.
#[derive(Serialize, Deserialize)]
pub struct Done {}

impl Response for Done {}

/// A response, as the protocols and the audit trail take it. A member that is null is absent. It can
/// contain credentials, so its strings are wiped when it is dropped.
pub struct ActionResponse(pub Json, TypeId);

impl ActionResponse {
    /// Returns whether it has the type that the action declares.
    #[must_use]
    pub fn is_of(&self, action: &crate::actions::Action) -> bool {
        self.1 == action.response
    }
}

impl<T: Response> From<T> for ActionResponse {
    fn from(response: T) -> Self {
        Self(serde_json::json!(response), TypeId::of::<T>())
    }
}

impl Drop for ActionResponse {
    fn drop(&mut self) {
        fn wipe(value: &mut Json) {
            match value {
                Json::String(text) => text.zeroize(),
                Json::Array(items) => items.iter_mut().for_each(wipe),
                Json::Object(members) => members.values_mut().for_each(wipe),
                _ => {}
            }
        }
        wipe(&mut self.0);
    }
}

/// A text that is wiped when it is dropped.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct SecretText(pub String);

impl Drop for SecretText {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}
