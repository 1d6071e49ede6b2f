//! Prepaid tokens of a node: whole tokens that expire soon.

mod cell;

pub use cell::PrepaidTokens;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn tokens_are_spent_once_and_expire() {
        let at = |ms| Duration::from_secs(50_000_000) + Duration::from_millis(ms);
        let prepaid = PrepaidTokens::default();
        assert!(!prepaid.take(1, at(0)));
        prepaid.fill(3, at(100));
        assert!(prepaid.take(2, at(0)) && !prepaid.take(2, at(0)) && prepaid.take(1, at(99)));
        assert!(!prepaid.take(1, at(99)));
        prepaid.put_back(1);
        assert!(!prepaid.take(1, at(100)), "they have expired");
        assert!(prepaid.take(1, at(99)));
        prepaid.fill(u64::MAX, at(100));
        assert_eq!(prepaid.drain(at(1)), PrepaidTokens::MAX);
        assert_eq!(prepaid.drain(at(1)), 0);
    }
}
