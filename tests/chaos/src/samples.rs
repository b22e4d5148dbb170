//! Medians and other quantiles of measured values.

/// Repeated measurements of one quantity.
#[derive(Clone, Debug, Default)]
pub struct Samples(Vec<f64>);

impl Samples {
    /// Adds a value.
    pub fn push(&mut self, value: f64) {
        self.0.push(value);
    }

    /// Returns the number of values.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns true if there are no values.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns all values.
    pub fn values(&self) -> &[f64] {
        &self.0
    }

    /// Returns the value that this share of all values doesn't exceed, or NaN if there are none.
    fn quantile(&self, share: f64) -> f64 {
        let mut sorted = self.0.clone();
        sorted.sort_by(f64::total_cmp);
        let last = sorted.len().saturating_sub(1);
        sorted.get((last as f64 * share).round() as usize).copied().unwrap_or(f64::NAN)
    }

    /// Returns the largest value.
    pub fn max(&self) -> f64 {
        self.quantile(1.0)
    }

    /// Formats the minimum, the median and the maximum.
    pub fn summary(&self, unit: &str) -> String {
        let [min, median, max] = [0.0, 0.5, 1.0].map(|share| self.quantile(share));
        format!("min {min:.1}, median {median:.1}, max {max:.1} {unit}")
    }
}

impl FromIterator<f64> for Samples {
    fn from_iter<I: IntoIterator<Item = f64>>(values: I) -> Self {
        Samples(values.into_iter().collect())
    }
}
