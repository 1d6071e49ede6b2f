//! Matching text with wildcards and policy variables.
//!
//! The `*` wildcards divide a pattern into segments. The first segment must begin the text, and
//! the last must end it. Each other segment takes its leftmost match, so nothing backtracks.

use crate::ConditionKey;
use crate::matcher::{COMPARISON_STEPS, Match, Matcher, Mode};
use crate::text::{strip_prefix_ignore_case, strip_suffix_ignore_case};

/// The number of colon-separated fields in an ARN. The last field may contain colons.
pub(crate) const ARN_FIELDS: usize = 6;

/// An element of a segment.
#[derive(Debug)]
pub(crate) enum Piece {
    Literal(String),
    AnyCharacter,
    Variable { key: ConditionKey, default: Option<Box<str>> },
}

#[derive(Clone, Copy)]
enum Anchor {
    Start,
    End,
}

/// A compiled string of a policy.
#[derive(Debug)]
pub(crate) struct Pattern {
    /// The segment before the first `*`.
    pub(crate) first: Vec<Piece>,
    /// The segment after each `*`.
    pub(crate) rest: Vec<Vec<Piece>>,
    pub(crate) ignores_case: bool,
    pub(crate) has_variables: bool,
}

impl Pattern {
    pub(crate) fn pieces(&self) -> impl Iterator<Item = &Piece> {
        self.first.iter().chain(self.rest.iter().flatten())
    }

    /// Returns whether exactly one text matches the pattern.
    pub(crate) fn is_exact(&self) -> bool {
        self.rest.is_empty()
            && !self.ignores_case
            && matches!(self.first[..], [] | [Piece::Literal(_)])
    }

    /// Returns the pattern for people to read, without escapes and defaults.
    pub(crate) fn text(&self) -> String {
        let piece = |piece: &Piece| match piece {
            Piece::Literal(text) => text.clone(),
            Piece::AnyCharacter => "?".to_owned(),
            Piece::Variable { key, .. } => format!("${{{key}}}"),
        };
        let segments = std::iter::once(&self.first).chain(&self.rest);
        segments.map(|one| one.iter().map(piece).collect()).collect::<Vec<String>>().join("*")
    }

    pub(crate) fn variables(&self) -> impl Iterator<Item = &ConditionKey> {
        self.pieces().filter_map(|piece| match piece {
            Piece::Variable { key, .. } => Some(key),
            _ => None,
        })
    }

    /// Returns whether the pattern has nothing but `*`.
    pub(crate) fn matches_everything(&self) -> bool {
        self.first.is_empty() && matches!(&self.rest[..], [last] if last.is_empty())
    }

    /// Returns how often a search may read each character of the text.
    pub(crate) fn search_cost(&self) -> usize {
        let length = |piece: &Piece| if let Piece::Literal(text) = piece { text.len() } else { 1 };
        let cost = |segment: &Vec<Piece>| match &segment[..] {
            [_] => 1,
            pieces => pieces.iter().map(length).sum(),
        };
        self.rest.iter().rev().skip(1).map(cost).max().unwrap_or(0)
    }

    pub(crate) fn matches(&self, text: &str, matcher: &Matcher<'_>) -> Match {
        if self.matches_everything() {
            Match::Yes
        } else if !matcher.spend(COMPARISON_STEPS) {
            Match::No
        } else if self.has_variables && self.has_unknown_variable(matcher) {
            Match::Maybe
        } else {
            self.match_segments(text, matcher).is_some().into()
        }
    }

    fn has_unknown_variable(&self, matcher: &Matcher<'_>) -> bool {
        matcher.mode != Mode::Exact && self.variables().any(|key| !matcher.is_known(key))
    }

    fn match_segments(&self, text: &str, matcher: &Matcher<'_>) -> Option<()> {
        let mut text = self.strip_segment(&self.first, text, matcher)?;
        let Some((last, middle)) = self.rest.split_last() else {
            return text.is_empty().then_some(());
        };
        for piece in last.iter().rev() {
            text = self.strip_piece(piece, text, Anchor::End, matcher)?;
        }
        for segment in middle {
            text = self.search(segment, text, matcher)?;
        }
        Some(())
    }

    /// Returns the text after the leftmost match of a segment.
    fn search<'t>(
        &self,
        segment: &[Piece],
        text: &'t str,
        matcher: &Matcher<'_>,
    ) -> Option<&'t str> {
        if let ([Piece::Literal(literal)], false) = (segment, self.ignores_case) {
            let start = text.find(literal.as_str());
            matcher.spend(COMPARISON_STEPS + start.unwrap_or(text.len()) + literal.len());
            return Some(&text[start? + literal.len()..]);
        }
        let mut rest = text.chars();
        while !matcher.is_exhausted() {
            if let Some(after) = self.strip_segment(segment, rest.as_str(), matcher) {
                return Some(after);
            }
            rest.next()?;
        }
        None
    }

    fn strip_segment<'t>(
        &self,
        segment: &[Piece],
        text: &'t str,
        matcher: &Matcher<'_>,
    ) -> Option<&'t str> {
        segment
            .iter()
            .try_fold(text, |text, piece| self.strip_piece(piece, text, Anchor::Start, matcher))
    }

    fn strip_piece<'t>(
        &self,
        piece: &Piece,
        text: &'t str,
        anchor: Anchor,
        matcher: &Matcher<'_>,
    ) -> Option<&'t str> {
        let strip = |literal: &str| {
            // Unicode case folding is much slower than comparing bytes.
            let weight = if self.ignores_case { 4 } else { 1 };
            matcher.spend(2 + weight * literal.len().min(text.len()));
            match (anchor, self.ignores_case) {
                (Anchor::Start, false) => text.strip_prefix(literal),
                (Anchor::End, false) => text.strip_suffix(literal),
                (Anchor::Start, true) => strip_prefix_ignore_case(text, literal),
                (Anchor::End, true) => strip_suffix_ignore_case(text, literal),
            }
        };
        match piece {
            Piece::Literal(literal) => strip(literal),
            Piece::AnyCharacter => {
                matcher.spend(3);
                match anchor {
                    Anchor::Start => text.strip_prefix(|_| true),
                    Anchor::End => text.strip_suffix(|_| true),
                }
            }
            Piece::Variable { key, default } => {
                let (mut is_present, mut rest) = (false, None);
                matcher.values(key, |value| {
                    // A variable with several values matches nothing.
                    rest = if is_present { None } else { value.with_text(strip) };
                    is_present = true;
                });
                if is_present { rest } else { strip(default.as_deref()?) }
            }
        }
    }
}

/// A pattern whose wildcards do not cross the fields of an ARN. If it has fewer fields than an
/// ARN, its last field matches the remaining fields.
#[derive(Debug)]
pub(crate) struct ArnPattern(pub(crate) Vec<Pattern>);

impl ArnPattern {
    pub(crate) fn matches(&self, text: &str, matcher: &Matcher<'_>) -> Match {
        // The search for the colons reads several characters at once.
        if !matcher.spend(COMPARISON_STEPS * self.0.len() + text.len() / 8) {
            return Match::No;
        }
        let mut fields = text.splitn(self.0.len(), ':');
        Match::all(&self.0, |pattern| {
            fields.next().map_or(Match::No, |field| pattern.matches(field, matcher))
        })
    }
}
