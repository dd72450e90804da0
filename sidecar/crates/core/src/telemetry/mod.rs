//! Logs and metrics of the process.

pub mod backends;
pub mod collector;
pub mod histogram;
pub mod log;
pub mod log_buffer;
pub mod log_line;
pub mod log_writer;
pub mod metrics;
pub mod process;
pub mod series;
pub mod spans;
pub mod tap;
