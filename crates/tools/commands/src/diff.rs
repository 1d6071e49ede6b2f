//! The lines in which two texts differ.

/// The most pairs of lines that are compared. Beyond it, the differing part appears as replaced.
const PAIRS_MAX: usize = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Line {
    Kept,
    Removed,
    Added,
}

pub fn compare<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<(Line, &'a str)> {
    let start = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let ends = old[start..].iter().rev().zip(new[start..].iter().rev());
    let end = ends.take_while(|(a, b)| a == b).count();
    let (a, b) = (&old[start..old.len() - end], &new[start..new.len() - end]);
    let mut lines: Vec<_> = old[..start].iter().map(|line| (Line::Kept, *line)).collect();
    let (mut i, mut j) = (0, 0);
    if a.len() * b.len() <= PAIRS_MAX {
        // The length of the longest common subsequence of a[i..] and b[j..].
        let mut common = vec![vec![0_u16; b.len() + 1]; a.len() + 1];
        for (i, j) in (0..a.len()).rev().flat_map(|i| (0..b.len()).rev().map(move |j| (i, j))) {
            common[i][j] = match a[i] == b[j] {
                true => common[i + 1][j + 1] + 1,
                false => common[i + 1][j].max(common[i][j + 1]),
            };
        }
        while i < a.len() && j < b.len() {
            let line = match a[i] == b[j] {
                true => (Line::Kept, a[i]),
                false if common[i + 1][j] >= common[i][j + 1] => (Line::Removed, a[i]),
                false => (Line::Added, b[j]),
            };
            i += usize::from(line.0 != Line::Added);
            j += usize::from(line.0 != Line::Removed);
            lines.push(line);
        }
    }
    lines.extend(a[i..].iter().map(|line| (Line::Removed, *line)));
    lines.extend(b[j..].iter().map(|line| (Line::Added, *line)));
    lines.extend(old[old.len() - end..].iter().map(|line| (Line::Kept, *line)));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_texts_can_be_read_from_their_difference() {
        let long = |letter: &str| format!("x {}y", format!("{letter} ").repeat(1100));
        let cases = [("a b c d", "a x c d e", 3), ("", "a", 0), ("a a", "a", 1), ("a b", "b a", 1)];
        for (old, new, kept) in cases.into_iter().chain([(&*long("a"), &*long("b"), 2)]) {
            let [old, new] = [old, new].map(|text| Vec::from_iter(text.split_whitespace()));
            let lines = compare(&old, &new);
            let without = |left_out| {
                let rest = lines.iter().filter(|(kind, _)| *kind != left_out);
                rest.map(|(_, line)| *line).collect::<Vec<_>>()
            };
            assert_eq!((without(Line::Added), without(Line::Removed)), (old, new));
            assert_eq!(lines.iter().filter(|(kind, _)| *kind == Line::Kept).count(), kept);
        }
    }
}
