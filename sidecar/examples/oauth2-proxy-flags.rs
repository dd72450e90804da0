//! Prints how `sidecar login` handles each flag of oauth2-proxy. Used by `make generate`.

use std::io::{self, Write};

fn main() -> io::Result<()> {
    io::stdout().write_all(sidecar_auth::oauth2_proxy::render_flag_table().as_bytes())
}
