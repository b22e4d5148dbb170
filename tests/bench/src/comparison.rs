//! The ratio between two locks that take turns.

use fencelock_chaos::samples::Samples;

/// The times of one lock in microseconds, turn by turn.
#[derive(Clone, Default)]
pub(crate) struct Turns(Vec<Samples>);

impl Turns {
    pub(crate) fn push(&mut self, turn: Samples) {
        self.0.push(turn);
    }

    /// Returns the times of all turns together.
    pub(crate) fn samples(&self) -> Samples {
        self.0.iter().flat_map(Samples::values).copied().collect()
    }

    /// Divides the median of each turn by that of `other` in the same round, and returns the median
    /// of these ratios.
    pub(crate) fn ratio_to(&self, other: &Turns) -> f64 {
        let ratios = self.0.iter().zip(&other.0).map(|(a, b)| a.median() / b.median());
        ratios.collect::<Samples>().median()
    }
}

/// Returns a row of the speed table in `results.md`.
pub(crate) fn speed_row(title: &str, turns: &Turns, peer: &str, peer_turns: &Turns) -> String {
    let ratio = turns.ratio_to(peer_turns);
    // A peer may be a hundred times slower.
    let digits = if ratio < 0.095 { 4 } else { 2 };
    let (median, peer_median) = (turns.samples().median(), peer_turns.samples().median());
    format!("| {title} | {peer} | {ratio:.digits$} | {median:.0} against {peer_median:.0} µs |\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_that_delays_both_locks_does_not_change_the_ratio() {
        let turns = |times: [f64; 3]| Turns(times.map(|time| Samples::from_iter([time])).into());
        let row = speed_row("a", &turns([1.0, 50.0, 60.0]), "b", &turns([2.0, 100.0, 20.0]));
        assert_eq!(row, "| a | b | 0.50 | 50 against 20 µs |\n");
    }
}
