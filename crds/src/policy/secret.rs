//! References to Secrets in the policy's namespace. They are mounted only in the sidecar, and a pod does not
//! start until they exist.

pub(super) const SECRET_NAME_PATTERN: &str = r"^[a-z0-9]+((-+|\.)[a-z0-9]+)*$";
pub(super) const SECRET_KEY_NAME_PATTERN: &str = "^[-_A-Za-z0-9][-._A-Za-z0-9]*$";

/// A Secret in the policy's namespace. Pods do not start until it exists, unless it is a cache's
/// `credentialsSecret`.
#[apply(api_object)]
pub struct SecretReference {
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253), regex(pattern = SECRET_NAME_PATTERN))]
    pub name: String,
}

/// Defines a type that references a key of a Secret. The arguments are the key's doc comment, the type name,
/// the default key, and optionally the type's name in the policy reference.
macro_rules! secret_key {
    ($(#[$key_text:meta])+ $Reference:ident, $usual_key:literal $(, name = $name:literal)?) => {
        /// A key of a Secret in the policy's namespace. Pods do not start until it exists.
        #[apply(api_object)]
        $(#[schemars(rename = $name)])?
        pub struct $Reference {
            /// Name of the Secret.
            #[schemars(length(min = 1, max = 253), regex(pattern = crate::policy::secret::SECRET_NAME_PATTERN))]
            pub name: String,

            $(#[$key_text])+
            #[serde_inline_default($usual_key.to_owned())]
            #[schemars(length(min = 1, max = 253), regex(pattern = crate::policy::secret::SECRET_KEY_NAME_PATTERN))]
            pub key: String,
        }
    };
}

pub(super) use secret_key;
