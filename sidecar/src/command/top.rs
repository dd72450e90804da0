//! The flags of `sidecar top`.

use std::time::Duration;

use clap::Args;
use sidecar_core::flags::duration;
use top_view::DisplayArgs;

use crate::top::{self, AdminAddress, TopError};

const MIN_INTERVAL: Duration = Duration::from_millis(100);
const MAX_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Debug, Args)]
pub(super) struct TopArgs {
    /// Address at which the sidecar serves /metrics [default: 127.0.0.1:15470, or else that of the only running
    /// `sidecar balance`, `l4`, `login` or `kv`]
    #[arg(long, value_name = "URL")]
    admin_address: Option<AdminAddress>,

    /// Refresh interval, over which rates are computed
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_interval)]
    interval: Duration,

    #[command(flatten)]
    show: DisplayArgs,
}

pub(super) const EXAMPLES: &str = "Examples:
  sidecar top
  sidecar top --admin-address http://10.1.2.3:15470 --interval 5s
  kubectl exec -it POD -c sidecar -- /sidecar top
  sidecar top --once -o json |
    jq '.listeners[].sites[].backends[] | select(.state == \"down\")'

SENT/S is traffic to backends, and RECEIVED/S is traffic from them. A listener's failures are those the \
application saw, including its own timeouts, but not 4xx responses. A request that succeeds on a retry counts \
as a failure only for the backend that failed. \
With more than 100 backends on a listener, each backend shows its mean latency instead of percentiles.";

impl TopArgs {
    pub(super) fn execute(self) -> Result<(), TopError> {
        top::run(top::TopOptions {
            address: self.admin_address.map_or_else(top::find_admin_address, Ok)?,
            interval: self.interval,
            once: self.show.once,
            format: self.show.output,
            color: self.show.use_color(),
        })
    }
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = duration::parse(text).map_err(|error| error.to_string())?;
    (MIN_INTERVAL..=MAX_INTERVAL).contains(&interval).ok_or("must be between 100ms and 1h")?;
    Ok(interval)
}
