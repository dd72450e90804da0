//! The HTML skeleton of the status pages. It is self-contained and works without JavaScript, which only adds
//! live updates.

use std::sync::LazyLock;

use base64::{Engine, engine::general_purpose::STANDARD};
use maud::{DOCTYPE, Html, html};
use sha2::{Digest, Sha256};

const STYLE: &str = include_str!("document.css");
const SCRIPT: &str = include_str!("document.js");

/// The reload interval for browsers without JavaScript.
const REFRESH_SECONDS: u32 = 5;

/// Returns the response headers for a page. They prevent injected scripts from running and other sites from
/// framing it.
pub fn response_headers() -> [(&'static str, &'static str); 5] {
    [
        ("content-type", "text/html; charset=utf-8"),
        ("content-security-policy", content_security_policy()),
        ("cache-control", "no-store"),
        ("referrer-policy", "no-referrer"),
        ("x-content-type-options", "nosniff"),
    ]
}

fn content_security_policy() -> &'static str {
    static POLICY: LazyLock<String> = LazyLock::new(|| {
        let hash = |text: &str| format!("'sha256-{}'", STANDARD.encode(Sha256::digest(text)));
        format!(
            "default-src 'none'; connect-src 'self'; img-src data:; style-src {}; script-src {}; base-uri 'none'; \
             form-action 'none'; frame-ancestors 'none'",
            hash(STYLE),
            hash(SCRIPT)
        )
    });
    &POLICY
}

/// Renders a complete HTML document around the content of `<main>`.
pub fn render_document(title: &str, main: &Html) -> String {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                link rel="icon" href="data:,";
                noscript { meta http-equiv="refresh" content=(REFRESH_SECONDS); }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body {
                main { (main) }
                p #stale role="status" hidden { "Connection lost. Showing the last known values while reconnecting." }
                script { (Html::from_already_escaped_const(SCRIPT)) }
            }
        }
    };
    page.into_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_user_supplied_names() {
        let name = "</title><script>alert(1)</script>&\"'";
        let page = render_document(name, &html! { a title=(name) { (name) } });
        assert_eq!(page.matches("<script>").count(), 1);
        assert_eq!(page.matches("&lt;script&gt;alert(1)").count(), 3, "{page}");
        assert!(
            !page.contains("http:") && !page.contains("https:"),
            "page should not load external resources"
        );
    }

    #[test]
    fn csp_allows_only_bundled_assets() {
        let policy = content_security_policy();
        assert!(
            policy.starts_with("default-src 'none'") && policy.matches("'sha256-").count() == 2,
            "{policy}"
        );
    }
}
