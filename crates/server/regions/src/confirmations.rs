//! Which of another Region's confirmations a rotation may rely on.
//!
//! After a promotion, the Region that confirms a material may know replicas of the key that this
//! Region does not know, or may be its primary. Its own feed says so. Therefore a confirmation counts
//! only once this Region has read that feed as it was when the confirmation was sent.

/// What one pull reports about the Region that has sent it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Confirmation {
    /// Up to where it has applied this Region's feed.
    pub(crate) applied: u64,
    /// The index of the last change in its own feed.
    pub(crate) head: u64,
}

/// The confirmations of one history of another Region.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Confirmations {
    latest: Confirmation,
    /// An earlier one that does not count yet. A busy Region's latest one may never count.
    awaited: Confirmation,
    /// The highest index of this Region's feed in a confirmation that counts.
    settled: u64,
}

impl Confirmations {
    /// Notes a confirmation. `read` is where the other Region's feed ended when this Region last
    /// read all of it.
    pub(crate) fn note(&mut self, new: Confirmation, read: u64) {
        if new.applied < self.latest.applied {
            // The other Region reads the feed again, and may have lost what it had confirmed.
            *self = Self::default();
        }
        self.settled = self.settled(read);
        if self.awaited.head <= read || new.head <= self.awaited.head {
            self.awaited = new;
        }
        self.latest = new;
    }

    /// Returns the highest index of this Region's feed in a confirmation that counts.
    pub(crate) fn settled(&self, read: u64) -> u64 {
        let counted = [self.awaited, self.latest].into_iter().filter(|it| it.head <= read);
        counted.map(|it| it.applied).fold(self.settled, u64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noted(pulls: &[(u64, u64)], read: u64) -> Confirmations {
        let mut confirmations = Confirmations::default();
        for &(applied, head) in pulls {
            confirmations.note(Confirmation { applied, head }, read);
        }
        confirmations
    }

    #[test]
    fn a_confirmation_counts_once_the_feed_is_read_as_it_was_then() {
        let confirmations = noted(&[(3, 10), (5, 20), (7, 30)], 10);
        assert_eq!([10, 19, 20, 29, 30].map(|read| confirmations.settled(read)), [3, 3, 5, 5, 7]);
    }

    #[test]
    fn confirmations_count_although_the_other_feed_is_always_ahead() {
        let mut confirmations = Confirmations::default();
        for step in 1..=100 {
            confirmations.note(Confirmation { applied: step, head: step + 5 }, step);
            assert!(
                (step.saturating_sub(10)..=step.saturating_sub(5))
                    .contains(&confirmations.settled(step))
            );
        }
    }

    #[test]
    fn a_head_that_the_feed_never_reaches_does_not_hold_up_later_confirmations() {
        let confirmations = noted(&[(3, u64::MAX), (4, 20), (5, 30)], 10);
        assert_eq!(confirmations.settled(20), 4);
    }

    #[test]
    fn a_region_that_reads_the_feed_again_must_confirm_again() {
        let confirmations = noted(&[(9, 10), (2, 10), (9, 20)], 10);
        assert_eq!(confirmations.settled(10), 2);
    }
}
