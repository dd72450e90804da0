//! A protocol-independent view of listeners, shared by policies and configurations.

use crate::units::{Address, AddressPattern, ListenAddress, ValueError};

/// A borrowed view of a listener of any protocol. `B` is the backend source type.
#[derive(Debug, Clone)]
pub struct ListenerView<'a, B> {
    pub kind: ListenerKind,
    /// Index among the listeners of the same kind.
    pub index: usize,
    pub name: &'a str,
    pub address: &'a ListenAddress,
    /// Zero for a Unix socket.
    pub port: u16,
    /// Whether the listener intercepts traffic for a Service or host name. If so, its address is assigned per
    /// pod.
    pub is_captured: bool,
    /// The backend sources, grouped by backend set. There is one set per site. A TCP or UDP listener without
    /// sites has its own set instead. The sets of a TCP listener's routes come last.
    pub backends: Vec<&'a [B]>,
    pub site_count: usize,
}

/// The protocol of a listener.
/// The name is that of the field that lists listeners of this kind.
#[apply(crate::named_enum!)]
#[derive(derive_more::Display)]
#[display("{}", self.name())]
pub enum ListenerKind {
    Http = "http",
    Tcp = "tcp",
    Udp = "udp",
}

impl<B> ListenerView<'_, B> {
    /// Returns the listener's field path, such as `http[0]`.
    pub fn field_path(&self) -> String {
        format!("{}[{}]", self.kind, self.index)
    }

    /// Returns the field path of a backend set, such as `http[0].sites[1].backends`.
    pub fn backends_field_path(&self, backend_set_index: usize) -> String {
        let listener = self.field_path();
        match backend_set_index.checked_sub(self.site_count.max(1)) {
            Some(route) => format!("{listener}.routes[{route}].backends"),
            None if self.site_count == 0 => format!("{listener}.backends"),
            None => format!("{listener}.sites[{backend_set_index}].backends"),
        }
    }

    pub fn socket_address(&self) -> Address {
        self.address.with_port(self.port)
    }

    /// Returns the address that backends must not use, because traffic would loop back to this listener.
    /// Returns `None` if the listener's address is assigned per pod.
    pub fn address_causing_proxy_loop(&self) -> Option<Address> {
        (!self.is_captured).then(|| self.socket_address())
    }

    /// Returns an error if the listener cannot use these backends. Such an error makes a sidecar reject the
    /// entire configuration.
    pub fn check_backend_addresses(&self, backends: &AddressPattern) -> Option<ValueError> {
        let is_socket = |address: &Address| address.ip().is_none();
        if self.is_udp() && backends.addresses().iter().any(is_socket) {
            let message = format!("{backends} is a Unix socket, which cannot be a UDP backend");
            return Some(ValueError::new(message, "use an address such as 10.0.0.1:53"));
        }
        backends.check_usable_as_backends(self.address_causing_proxy_loop().as_ref())
    }

    /// Returns `true` for a UDP listener. TCP and UDP have separate port spaces.
    pub fn is_udp(&self) -> bool {
        self.kind == ListenerKind::Udp
    }

    /// Returns `true` if the two listeners cannot both bind their addresses. Listeners whose address is
    /// assigned per pod never conflict here, and are checked per pod instead.
    pub fn conflicts_with<C>(&self, other: &ListenerView<'_, C>) -> bool {
        let either_captured = self.is_captured || other.is_captured;
        !either_captured
            && self.is_udp() == other.is_udp()
            && self.socket_address().conflicts_with(&other.socket_address())
    }
}
