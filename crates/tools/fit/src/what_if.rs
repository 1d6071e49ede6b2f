//! The traffic of a log under other assumptions.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::log::{Log, Saving};

/// Assumptions. The default changes nothing.
#[derive(Clone, Default)]
pub struct WhatIf {
    /// The factor by which the number of calls is multiplied.
    pub scale: Option<f64>,
    /// Regions that fail, each with the one that takes over its calls.
    pub take_overs: Vec<(String, String)>,
    /// How long applications use a data key.
    pub data_key_cache: Option<Duration>,
    /// How long S3 uses a Bucket Key.
    pub bucket_keys: Option<Duration>,
}

/// Calls of one source at one time.
#[derive(Clone, Copy)]
pub struct Arrival {
    /// The time since 1970.
    pub at: Duration,
    /// The index in [`Log::sources`].
    pub source: usize,
    /// At least 1.
    pub calls: u64,
}

/// Turns fractions of calls into whole ones, and carries the rest over.
#[derive(Clone, Default)]
pub(crate) struct Carry(f64);

impl Carry {
    pub fn whole(&mut self, calls: f64) -> u64 {
        let whole = (self.0 + calls + 0.5) as u64;
        self.0 += calls - whole as f64;
        whole
    }
}

#[derive(Default)]
struct Cache {
    entries: BTreeSet<(u32, u32)>,
    expiries: VecDeque<(Duration, (u32, u32))>,
}

impl Cache {
    /// Returns whether the entry is cached. If not, it is from now on.
    fn hits(&mut self, entry: (u32, u32), now: Duration, lifetime: Duration) -> bool {
        while let Some((_, old)) = self.expiries.front().filter(|(end, _)| *end <= now) {
            self.entries.remove(old);
            self.expiries.pop_front();
        }
        let is_new = self.entries.insert(entry);
        self.expiries.extend(is_new.then_some((now + lifetime, entry)));
        !is_new
    }
}

/// The calls of a log under assumptions.
pub struct Traffic<'a> {
    pub(crate) log: &'a Log,
    pub(crate) what_if: &'a WhatIf,
    is_saved: Vec<bool>,
}

impl Traffic<'_> {
    /// Returns the calls, in order.
    pub fn arrivals(&self) -> impl Iterator<Item = Arrival> {
        let mut carries = vec![Carry::default(); self.log.sources.len()];
        let made = self.log.calls.iter().zip(&self.is_saved).filter(|(_, is_saved)| !**is_saved);
        made.filter_map(move |(call, _)| {
            let source = call.source as usize;
            let calls = self.what_if.scale.map_or(1, |scale| carries[source].whole(scale));
            (calls > 0).then(|| Arrival { at: call.at(), source, calls })
        })
    }
}

impl WhatIf {
    /// Applies the assumptions.
    #[must_use]
    pub fn traffic<'a>(&'a self, log: &'a Log) -> Traffic<'a> {
        let (mut data_keys, mut bucket_keys) = (Cache::default(), Cache::default());
        let is_saved = log.calls.iter().map(|call| {
            let (cache, lifetime) = match log.sources[call.source as usize].saving {
                Saving::Nothing => return false,
                Saving::DataKeyCache => (&mut data_keys, self.data_key_cache),
                Saving::BucketKey => (&mut bucket_keys, self.bucket_keys),
            };
            lifetime.is_some_and(|it| cache.hits((call.source, call.cache_entry), call.at(), it))
        });
        Traffic { log, what_if: self, is_saved: is_saved.collect() }
    }

    pub(crate) fn serving_region<'a>(&'a self, logged: &'a str) -> &'a str {
        self.take_overs.iter().find(|(lost, _)| lost == logged).map_or(logged, |(_, other)| other)
    }

    /// Returns no assumption, each one alone, and all of them, with their names. The last one is `self`.
    pub(crate) fn scenarios(&self) -> Vec<(String, Self)> {
        let none = Self::default;
        let moves: Vec<_> = self
            .take_overs
            .iter()
            .map(|(lost, other)| format!("{other} takes over {lost}"))
            .collect();
        let mut all: Vec<_> = [
            Some(("as logged".to_owned(), none())),
            self.scale
                .map(|it| (format!("{it} times the calls"), Self { scale: Some(it), ..none() })),
            (!moves.is_empty()).then(|| {
                (moves.join(", "), Self { take_overs: self.take_overs.clone(), ..none() })
            }),
            self.data_key_cache.map(|it| {
                (
                    format!("data keys cached for {it:?}"),
                    Self { data_key_cache: Some(it), ..none() },
                )
            }),
            self.bucket_keys.map(|it| {
                (format!("Bucket Keys for {it:?}"), Self { bucket_keys: Some(it), ..none() })
            }),
        ]
        .into_iter()
        .flatten()
        .collect();
        if all.len() > 2 {
            all.push(("all of these".to_owned(), self.clone()));
        }
        all
    }
}
