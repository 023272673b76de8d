//! The bounds within which a scan looks for races, and the line of its report that states them.

use super::ScanReport;
use crate::layout::with_separators;

/// The number of earlier requests of its test with which a request is paired, at most.
pub const WINDOW: usize = 8;

/// The maximum number of repetitions of a request for which the value of a counter or a sum is
/// extrapolated, while the scan searches for a limit such as a quota.
pub const HORIZON: u64 = 1 << 20;

/// The maximum number of requests whose inserted rows are simulated while the scan searches for a
/// limit such as a quota.
pub const COPIES_IN_SEARCH: u64 = 1 << 10;

/// Returns the line that states the bounds that apply to `scan`.
///
/// The recorders enforce the last three. They are `AFTERMATH` in `pipeline/src/scan/suite/record`, and
/// `_TASKS_SECONDS`, `_CALLS_PER_TEST` and `_DEPTH_MAX` in `packages/python/src/rowlock/_scan`.
pub(super) fn line(scan: &ScanReport) -> String {
    let [rows, requests] = [COPIES_IN_SEARCH, HORIZON].map(with_separators);
    let mut line = format!(
        "Bounds: pairs with the last {WINDOW} requests of a test; quotas of up to {rows} rows or \
         {requests} requests; work that ends within 2 s of its response"
    );
    if scan.calls > 0 {
        line += "; the first 16 calls of a function in a test; arguments and results of calls to a \
                 depth of 4";
    }
    line
}
