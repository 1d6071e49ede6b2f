//! Runs traffic through its quotas, as AWS or a Region of one node would.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_quota::{Covers, Limit, Pool, RateCell, Share, TakeResult, Window};

use crate::quotas::{Counting, as_holder};
use crate::what_if::{Arrival, Carry, Traffic};
use crate::{Quotas, Source};

/// A cell counts ticks for about two years, and a log can be longer.
const CELL_LIFETIME: Duration = Duration::from_secs(30 * 86_400);
/// The rounds of bisection for the largest growth factor: enough for a precision of one percent.
const GROWTH_ROUNDS: usize = 10;

/// Counts calls in calendar windows, and remembers the fullest one.
#[derive(Clone, Copy, Default)]
pub(crate) struct Peak {
    window: u64,
    count: u64,
    pub calls: u64,
    /// The second in which the fullest window began.
    pub at: u64,
    pub total: u64,
}

impl Peak {
    /// Adds calls, and returns the number of calls in the current window of `seconds` seconds.
    pub fn add(&mut self, seconds: u64, at: Duration, calls: u64) -> u64 {
        let began = at.as_secs() / seconds * seconds;
        if began != self.window {
            (self.window, self.count) = (began, 0);
        }
        self.count += calls;
        self.total += calls;
        if self.count > self.calls {
            (self.calls, self.at) = (self.count, began);
        }
        self.count
    }
}

/// A rate limiter that begins with its full burst available.
struct Rate {
    cell: RateCell,
    began: Duration,
}

impl Rate {
    /// Returns `None` for a limit that counts in calendar windows.
    fn new(limit: &Limit, counting: Counting) -> Option<Self> {
        let (share, began) = (Share { rate: limit.limit, burst: limit.burst }, Duration::ZERO);
        (limit.window == Window::Second && counting == Counting::Keyward)
            .then(|| Self { cell: RateCell::new(share, share.burst * 1000, began), began })
    }

    fn cell(&mut self, now: Duration) -> &RateCell {
        if now > self.began + CELL_LIFETIME {
            *self = Self {
                cell: RateCell::new(self.cell.share(), self.cell.milli_tokens(now), now),
                began: now,
            };
        }
        &self.cell
    }
}

/// The throttled calls of a principal, with the first and the last second.
pub(crate) struct Refusals {
    pub calls: u64,
    pub seconds: [u64; 2],
}

/// One limit of one holder in one Region.
pub(crate) struct Bucket<'a> {
    pub region: &'a str,
    pub holder: String,
    pub is_of_account: bool,
    pub covers: Covers,
    pub limit: Limit,
    /// The length of the window.
    pub seconds: u64,
    pub counting: Counting,
    pub demand: Peak,
    pub refusals: BTreeMap<&'a str, Refusals>,
    rate: Option<Rate>,
    admitted: Peak,
}

impl Bucket<'_> {
    /// Returns the name of the window.
    pub fn window(&self) -> String {
        match self.seconds == self.limit.window.seconds() {
            true => self.limit.window.name().to_owned(),
            false => format!("{} seconds", self.seconds),
        }
    }

    fn available(&mut self, now: Duration) -> u64 {
        match &mut self.rate {
            Some(rate) => rate.cell(now).milli_tokens(now) / 1000,
            None => self.limit.limit - self.admitted.add(self.seconds, now, 0),
        }
    }

    fn admit(&mut self, calls: u64, now: Duration) {
        self.admitted.add(self.seconds, now, calls);
        if let Some(rate) = &mut self.rate {
            rate.cell(now).take(calls, now);
        }
    }
}

/// What the quotas have done to traffic.
pub(crate) struct Limiter<'a> {
    traffic: &'a Traffic<'a>,
    pub buckets: Vec<Bucket<'a>>,
    /// The buckets of each source.
    pub routes: Vec<Vec<usize>>,
    /// The calls of each source.
    pub calls: Vec<u64>,
    pub throttled: u64,
}

impl<'a> Limiter<'a> {
    pub fn run(traffic: &'a Traffic<'a>, quotas: &Quotas) -> Self {
        Self::run_in_pools(traffic, quotas, |source| source.pool)
    }

    /// Like [`Self::run`], with another guess at the pools.
    pub fn run_in_pools(
        traffic: &'a Traffic<'a>,
        quotas: &Quotas,
        pool: fn(&Source) -> Pool,
    ) -> Self {
        let mut this = Self::new(traffic, quotas, pool);
        traffic.arrivals().for_each(|arrival| this.offer(arrival));
        this
    }

    fn new(traffic: &'a Traffic<'a>, quotas: &Quotas, pool: fn(&Source) -> Pool) -> Self {
        let (mut buckets, mut routes) = (Vec::new(), Vec::new());
        let (mut regions, mut known) = (BTreeMap::new(), BTreeMap::new());
        for source in &traffic.log.sources {
            let region = traffic.what_if.serving_region(&source.region);
            let limits = regions.entry(region).or_insert_with(|| quotas.in_region(region));
            let mut route = Vec::new();
            let holders = [
                ("principal", "each-principal", Some(&source.principal)),
                ("account", "each-account", Some(&source.account)),
                ("key-store", "each-key-store", source.key_store.as_ref()),
            ];
            for (kind, each, name) in holders {
                let Some(name) = name else { continue };
                for covers in [Covers::Pool(pool(source)), Covers::All] {
                    let found = limits
                        .get(&(kind, Some(as_holder(name)), covers))
                        .or_else(|| limits.get(&(each, None, covers)));
                    let Some(&(ref found, counting)) = found else { continue };
                    for &limit in found {
                        // For a rate below 1, AWS admits one call in each longer interval.
                        let (limit, seconds) = match (counting, limit.window) {
                            (Counting::Aws, Window::Minute) => {
                                (Limit { limit: 1, ..limit }, 60 / limit.limit)
                            }
                            _ => (limit, limit.window.seconds()),
                        };
                        route.push(
                            *known
                                .entry((region, kind, name, covers, limit.window))
                                .or_insert_with(|| {
                                    let (demand, refusals, admitted) = Default::default();
                                    buckets.push(Bucket {
                                        region,
                                        holder: format!("{kind} {name}"),
                                        is_of_account: kind == "account",
                                        covers,
                                        limit,
                                        seconds,
                                        counting,
                                        demand,
                                        refusals,
                                        rate: Rate::new(&limit, counting),
                                        admitted,
                                    });
                                    buckets.len() - 1
                                }),
                        );
                    }
                }
            }
            routes.push(route);
        }
        Self { traffic, buckets, calls: vec![0; routes.len()], routes, throttled: 0 }
    }

    /// A call that one quota throttles takes no token of the others.
    fn offer(&mut self, Arrival { at, source, calls }: Arrival) {
        let mut admitted = calls;
        for index in &self.routes[source] {
            let bucket = &mut self.buckets[*index];
            bucket.demand.add(bucket.seconds, at, calls);
            let refused = admitted.saturating_sub(bucket.available(at));
            if refused > 0 {
                let first = Refusals { calls: 0, seconds: [at.as_secs(); 2] };
                let refusals = bucket
                    .refusals
                    .entry(&self.traffic.log.sources[source].principal)
                    .or_insert(first);
                refusals.calls += refused;
                refusals.seconds[1] = at.as_secs();
                admitted -= refused;
            }
        }
        self.routes[source].iter().for_each(|index| self.buckets[*index].admit(admitted, at));
        self.calls[source] += calls;
        self.throttled += calls - admitted;
    }

    /// Calls `visit` for each arrival at each of its buckets.
    pub fn replay(&self, mut visit: impl FnMut(usize, Arrival)) {
        for arrival in self.traffic.arrivals() {
            self.routes[arrival.source].iter().for_each(|index| visit(*index, arrival));
        }
    }

    /// Returns for each bucket the largest multiple of the traffic that it would admit in full.
    pub fn growths(&self) -> Vec<f64> {
        let bounds = self.buckets.iter().map(|Bucket { limit, demand, rate: cell, .. }| {
            let (rate, burst) = (limit.limit as f64, limit.burst as f64);
            // The calls of two seconds can arrive almost at once.
            let low = if cell.is_some() { rate.min(burst) / 2.0 } else { rate };
            [low, rate + burst].map(|calls| calls / demand.calls.max(1) as f64)
        });
        let mut bounds: Vec<_> = bounds.collect();
        for _ in 0..GROWTH_ROUNDS {
            let factors: Vec<_> = bounds.iter().map(|[low, high]| (low * high).sqrt()).collect();
            // A rate drops out at its first throttled call.
            let mut rates: Vec<_> =
                self.buckets.iter().map(|it| Rate::new(&it.limit, it.counting)).collect();
            let mut carries = vec![Carry::default(); rates.len()];
            self.replay(|index, Arrival { at, calls, .. }| {
                let calls = carries[index].whole(calls as f64 * factors[index]);
                rates[index].take_if(|rate| rate.cell(at).take(calls, at) != TakeResult::Granted);
            });
            for (index, rate) in rates.iter().enumerate() {
                bounds[index][usize::from(rate.is_none())] = factors[index];
            }
        }
        bounds.into_iter().map(|[low, _]| low).collect()
    }
}
