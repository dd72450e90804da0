//! Entry point of the sidecar binary. All logic lives in the library.

use std::process::ExitCode;

use sidecar::command::Cli;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // Where huge pages are always on, they would charge the heap in steps of 2 MiB. A failure only costs memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    match Cli::from_process_args() {
        Ok(cli) => cli.execute(),
        Err(code) => code,
    }
}
