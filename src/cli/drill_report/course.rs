//! Charts the per-second throughput and latency of a drill, as sparklines for the terminal and as
//! SVG paths for HTML.

use std::fmt::Write as _;

use domicile_api::drill_progress::Second;
use domicile_api::drill_record::DrillRecord;

/// The per-second samples of one drill run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Course<'a> {
    seconds: &'a [Second],
    /// Seconds from the first sample to the fault, if the fault lies within the samples.
    pub(super) fault: Option<f64>,
}

/// Sparkline characters, from lowest to highest.
const BLOCKS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
/// Height of a chart, in SVG user units.
const HEIGHT: f64 = 100.0;

impl<'a> Course<'a> {
    /// Returns `None` if the record has no samples.
    pub(super) fn of(record: &'a DrillRecord) -> Option<Self> {
        let begin = record.seconds_from.as_ref();
        let fault = record.broken_at.as_ref().zip(begin);
        let fault = fault.map(|(at, from)| at.0.duration_since(from.0).as_secs_f64());
        let length = f64::from(u32::try_from(record.seconds.len()).ok()?);
        (!record.seconds.is_empty()).then_some(Self {
            seconds: &record.seconds,
            fault: fault.filter(|at| (0.0..=length).contains(at)),
        })
    }

    pub(super) fn length(&self) -> f64 {
        self.seconds.iter().map(|_| 1.0).sum()
    }

    /// Returns the highest number of commits attempted in one second, and at least 1.
    pub(super) fn most(&self) -> u32 {
        let all = self
            .seconds
            .iter()
            .map(|s| s.acknowledged.saturating_add(s.failed));
        all.max().unwrap_or(0).max(1)
    }

    pub(super) fn slowest(&self) -> u32 {
        let all = self.seconds.iter().map(|s| s.slowest_millis);
        all.max().unwrap_or(0)
    }

    /// Returns the top of the latency axis in milliseconds: the smallest power of ten from 100 to
    /// 1,000,000 that covers all samples.
    pub(super) fn top(&self) -> u32 {
        let mut top = 100_u32;
        while top < self.slowest() && top < 1_000_000 {
            top *= 10;
        }
        top
    }

    /// Maps a latency to a height from 0 to 1. The scale is logarithmic, so that both normal
    /// latencies and those during a failover are visible.
    pub(super) fn height(&self, millis: u32) -> f64 {
        let height = f64::from(millis.max(1)).log10() / f64::from(self.top()).log10();
        height.min(1.0)
    }

    /// Returns the commit rate as a sparkline of at most `width` characters.
    pub(super) fn rate_in_blocks(&self, width: usize) -> String {
        let most = f64::from(self.most());
        // Use the worst second of each column, so that a one-second outage stays visible.
        self.blocks(width, |part| {
            let least = part.iter().map(|s| s.acknowledged).min().unwrap_or(0);
            f64::from(least) / most
        })
    }

    /// Returns the maximum latency as a sparkline of at most `width` characters.
    pub(super) fn slowest_in_blocks(&self, width: usize) -> String {
        self.blocks(width, |part| {
            let slowest = part.iter().map(|s| s.slowest_millis).max().unwrap_or(0);
            if slowest == 0 {
                0.0
            } else {
                self.height(slowest).max(0.01)
            }
        })
    }

    /// Returns the sparkline column in which the fault was injected.
    pub(super) fn fault_in_blocks(&self, width: usize) -> Option<usize> {
        let each = self.each(width);
        let fault = self.fault?;
        let before = self.seconds.iter().zip(1_u32..);
        let before = before.filter(|(_, end)| f64::from(*end) <= fault).count();
        Some(before / each)
    }

    fn each(&self, width: usize) -> usize {
        self.seconds.len().div_ceil(width.max(1)).max(1)
    }

    fn blocks(&self, width: usize, height: impl Fn(&[Second]) -> f64) -> String {
        let block = |part: &[Second]| {
            let height = height(part) * 8.0;
            let reached = (0_u8..).zip(BLOCKS);
            let reached = reached.take_while(|(step, _)| f64::from(*step) < height);
            reached.last().map_or(' ', |(_, block)| block)
        };
        self.seconds.chunks(self.each(width)).map(block).collect()
    }

    /// Returns the top of the rate axis. It lies above the peak, so that a steady rate appears as a
    /// line and does not fill the chart.
    fn full(&self) -> f64 {
        f64::from(self.most()) * 1.15
    }

    /// Returns the SVG path for acknowledged commits per second.
    pub(super) fn acknowledged_path(&self) -> String {
        let most = self.full();
        self.path(|s| (0.0, f64::from(s.acknowledged) / most))
    }

    /// Returns the SVG path for failed commits per second, stacked on the acknowledged ones.
    pub(super) fn failed_path(&self) -> String {
        let most = self.full();
        self.path(|s| {
            let acknowledged = f64::from(s.acknowledged) / most;
            (acknowledged, acknowledged + f64::from(s.failed) / most)
        })
    }

    /// Returns the SVG path for the maximum latency per second.
    pub(super) fn slowest_path(&self) -> String {
        self.path(|s| {
            (
                0.0,
                if s.slowest_millis == 0 {
                    0.0
                } else {
                    self.height(s.slowest_millis).max(0.02)
                },
            )
        })
    }

    /// Builds an SVG path with one bar per second. `bar` returns the bottom and top of a bar, from
    /// 0 to 1. Adjacent equal bars are merged.
    fn path(&self, bar: impl Fn(&Second) -> (f64, f64)) -> String {
        let mut out = String::new();
        let mut at = 0_u32;
        for same in self.seconds.chunk_by(|a, b| bar(a) == bar(b)) {
            let width = u32::try_from(same.len()).unwrap_or(0);
            let (from, to) = same.first().map_or((0.0, 0.0), &bar);
            if to > from {
                let (top, bottom) = (HEIGHT * (1.0 - to), HEIGHT * (1.0 - from));
                let _ = write!(out, "M{at} {bottom:.1}V{top:.1}h{width}V{bottom:.1}z");
            }
            at += width;
        }
        out
    }
}
