//! Settings for hedged requests.

use crate::schema;

const MAX_GRPC_METHODS: u32 = 64;
/// `SERVICE/METHOD` or `SERVICE/*`.
pub const GRPC_METHOD_PATTERN: &str = r"^[A-Za-z_][A-Za-z0-9_.]*/(\*|[A-Za-z_][A-Za-z0-9_]*)$";

/// Sends a late GET, HEAD or OPTIONS request without a body to a second backend too, and uses the first answer. This
/// adds at most 5% of requests.
#[apply(api_object_with_defaults)]
pub struct Hedging {
    /// Whether requests are hedged.
    #[educe(Default = true)]
    pub enabled: bool,

    /// gRPC methods that are safe to run twice, such as `shop.Catalog/GetItem` or `shop.Search/*`. Other calls are not
    /// hedged.
    #[schemars(
        length(max = MAX_GRPC_METHODS),
        inner(length(min = 1, max = 253), regex(pattern = GRPC_METHOD_PATTERN)),
        transform = schema::set_list
    )]
    pub grpc_methods: Vec<String>,
}
