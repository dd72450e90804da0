//! Helpers for errors in the configuration or in a file that it references.

pub use validation::Problem;

/// The remedy for a bug in the sidecar.
pub const REPORT_BUG_REMEDY: &str = "this is a bug in the sidecar: please report it";

/// Returns the value, or records the problem under the field `path` and returns `None`.
pub fn ok_or_record<T>(problems: &mut Vec<Problem>, path: &str, result: Result<T, Problem>) -> Option<T> {
    result.map_err(|problem| problems.push(problem.with_path_prefix(path))).ok()
}
