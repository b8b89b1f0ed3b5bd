//! Charts the per-second commit throughput and latency in the report of a failover drill (a chaos
//! test of one PostgreSQL cluster), as sparklines for the terminal and as SVG paths for HTML.

use std::fmt::Write as _;

use domicile_api::drill_progress::Second;
use domicile_api::drill_record::DrillRecord;

/// The per-second samples of one drill run.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimeSeries<'a> {
    samples: &'a [Second],
    /// Seconds from the first sample to the fault, if the fault lies within the samples.
    pub(super) fault_offset: Option<f64>,
}

/// Sparkline characters, from lowest to highest.
const BLOCKS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// Height of a chart, in SVG user units.
const CHART_HEIGHT: f64 = 100.0;

impl<'a> TimeSeries<'a> {
    /// Returns `None` if the record has no samples.
    pub(super) fn from_record(record: &'a DrillRecord) -> Option<Self> {
        let start = record.seconds_from.as_ref();
        let fault = record.broken_at.as_ref().zip(start);
        let fault = fault.map(|(at, from)| at.0.duration_since(from.0).as_secs_f64());
        let length = f64::from(u32::try_from(record.seconds.len()).ok()?);
        (!record.seconds.is_empty()).then_some(Self {
            samples: &record.seconds,
            fault_offset: fault.filter(|at| (0.0..=length).contains(at)),
        })
    }

    pub(super) fn duration_secs(&self) -> f64 {
        self.samples.iter().map(|_| 1.0).sum()
    }

    /// Returns the highest number of commits attempted in one second, and at least 1.
    pub(super) fn peak_rate(&self) -> u32 {
        let rates = self
            .samples
            .iter()
            .map(|s| s.acknowledged.saturating_add(s.failed));
        rates.max().unwrap_or(0).max(1)
    }

    pub(super) fn max_latency_millis(&self) -> u32 {
        let latencies = self.samples.iter().map(|s| s.slowest_millis);
        latencies.max().unwrap_or(0)
    }

    /// Returns the top of the latency axis in milliseconds: the smallest power of ten from 100 to
    /// 1,000,000 that covers all samples.
    pub(super) fn latency_axis_max(&self) -> u32 {
        let mut axis_max = 100_u32;
        while axis_max < self.max_latency_millis() && axis_max < 1_000_000 {
            axis_max *= 10;
        }
        axis_max
    }

    /// Maps a latency to a height from 0 to 1. The scale is logarithmic, so that both normal
    /// latencies and those during a failover are visible.
    pub(super) fn latency_height(&self, millis: u32) -> f64 {
        let height = f64::from(millis.max(1)).log10() / f64::from(self.latency_axis_max()).log10();
        height.min(1.0)
    }

    /// Returns the commit rate as a sparkline of at most `width` characters.
    pub(super) fn rate_sparkline(&self, width: usize) -> String {
        let peak_rate = f64::from(self.peak_rate());
        // Use the worst second of each column, so that a one-second outage stays visible.
        self.sparkline(width, |samples| {
            let min_rate = samples.iter().map(|s| s.acknowledged).min().unwrap_or(0);
            f64::from(min_rate) / peak_rate
        })
    }

    /// Returns the maximum latency as a sparkline of at most `width` characters.
    pub(super) fn latency_sparkline(&self, width: usize) -> String {
        self.sparkline(width, |samples| {
            let max_latency = samples.iter().map(|s| s.slowest_millis).max().unwrap_or(0);
            if max_latency == 0 {
                0.0
            } else {
                self.latency_height(max_latency).max(0.01)
            }
        })
    }

    /// Returns the sparkline column in which the fault was injected.
    pub(super) fn fault_column(&self, width: usize) -> Option<usize> {
        let per_column = self.samples_per_column(width);
        let fault = self.fault_offset?;
        let before_fault = self.samples.iter().zip(1_u32..);
        let before_fault = before_fault
            .filter(|(_, end)| f64::from(*end) <= fault)
            .count();
        Some(before_fault / per_column)
    }

    fn samples_per_column(&self, width: usize) -> usize {
        self.samples.len().div_ceil(width.max(1)).max(1)
    }

    /// Draws at most `width` columns. `height` maps the samples of one column to a value from 0 to
    /// 1.
    fn sparkline(&self, width: usize, height: impl Fn(&[Second]) -> f64) -> String {
        let block = |samples: &[Second]| {
            let height = height(samples) * 8.0;
            let reached = (0_u8..).zip(BLOCKS);
            let reached = reached.take_while(|(step, _)| f64::from(*step) < height);
            reached.last().map_or(' ', |(_, block)| block)
        };
        self.samples
            .chunks(self.samples_per_column(width))
            .map(block)
            .collect()
    }

    /// Returns the top of the rate axis. It lies above the peak, so that a steady rate appears as a
    /// line and does not fill the chart.
    fn rate_axis_max(&self) -> f64 {
        f64::from(self.peak_rate()) * 1.15
    }

    /// Returns the SVG path for acknowledged commits per second.
    pub(super) fn acknowledged_path(&self) -> String {
        let axis_max = self.rate_axis_max();
        self.bar_path(|s| (0.0, f64::from(s.acknowledged) / axis_max))
    }

    /// Returns the SVG path for failed commits per second, stacked on the acknowledged ones.
    pub(super) fn failed_path(&self) -> String {
        let axis_max = self.rate_axis_max();
        self.bar_path(|s| {
            let acknowledged = f64::from(s.acknowledged) / axis_max;
            (acknowledged, acknowledged + f64::from(s.failed) / axis_max)
        })
    }

    /// Returns the SVG path for the maximum latency per second.
    pub(super) fn latency_path(&self) -> String {
        self.bar_path(|s| {
            (
                0.0,
                if s.slowest_millis == 0 {
                    0.0
                } else {
                    self.latency_height(s.slowest_millis).max(0.02)
                },
            )
        })
    }

    /// Builds an SVG path with one bar per second. `bar` returns the bottom and top of a bar, from
    /// 0 to 1. Adjacent equal bars are merged.
    fn bar_path(&self, bar: impl Fn(&Second) -> (f64, f64)) -> String {
        let mut out = String::new();
        let mut x = 0_u32;
        for run in self.samples.chunk_by(|a, b| bar(a) == bar(b)) {
            let width = u32::try_from(run.len()).unwrap_or(0);
            let (from, to) = run.first().map_or((0.0, 0.0), &bar);
            if to > from {
                let (top, bottom) = (CHART_HEIGHT * (1.0 - to), CHART_HEIGHT * (1.0 - from));
                let _ = write!(out, "M{x} {bottom:.1}V{top:.1}h{width}V{bottom:.1}z");
            }
            x += width;
        }
        out
    }
}
