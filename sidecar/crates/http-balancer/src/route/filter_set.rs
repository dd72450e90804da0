//! The compiled filters that apply to a request: those of its route, then those of the selected backend.

use crds::config::RouteFilter;

use super::{
    cors::CorsPolicy,
    edits::{HeaderEdits, PathEdit},
    mirror::Mirror,
    redirect::Redirect,
};

#[derive(Debug, Default)]
pub(crate) struct FilterSet {
    pub(crate) request_edits: HeaderEdits,
    pub(super) response_edits: HeaderEdits,
    pub(super) redirect: Option<Redirect>,
    pub(crate) host_rewrite: Option<String>,
    pub(super) path_rewrite: Option<PathEdit>,
    pub(crate) mirrors: Vec<Mirror>,
    pub(crate) cors: Option<CorsPolicy>,
}

impl FilterSet {
    /// Combines filters in order. Header edits and mirrors accumulate, and other settings replace earlier ones.
    pub(super) fn new<'a>(filters: impl IntoIterator<Item = &'a RouteFilter>) -> Self {
        let mut set = Self::default();
        for filter in filters {
            set.request_edits.append(HeaderEdits::new(filter.request_header_modifier.as_ref()));
            set.response_edits.append(HeaderEdits::new(filter.response_header_modifier.as_ref()));
            set.mirrors.extend(filter.request_mirror.as_ref().map(Mirror::new));
            set.redirect = filter.request_redirect.as_ref().map(Redirect::new).or(set.redirect);
            set.cors = filter.cors.as_ref().map(CorsPolicy::new).or(set.cors);
            if let Some(rewrite) = &filter.url_rewrite {
                let hostname = rewrite.hostname.as_ref().map(|hostname| hostname.as_str().to_owned());
                set.host_rewrite = hostname.or(set.host_rewrite);
                set.path_rewrite = rewrite.path.as_ref().and_then(PathEdit::new).or(set.path_rewrite);
            }
        }
        set
    }
}
