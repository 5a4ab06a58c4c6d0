//! Selects the API for an HTTP request to a client port, whichever parser has read it.

use http::Method;

use crate::web::path;
use crate::{Config, gateway, v2};

/// What serves a request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Route {
    /// An empty response.
    Options,
    /// The target `*`, which only OPTIONS may have.
    Asterisk,
    /// A redirect to the clean path.
    Redirect,
    V2,
    Gateway,
    /// Also responds to unknown paths, and to those of a disabled API.
    Admin,
}

impl Route {
    /// `path` is unescaped.
    pub(super) fn of(config: &Config, method: &Method, path: &[u8]) -> Self {
        match path {
            _ if method == Method::OPTIONS => Self::Options,
            b"" => Self::Admin,
            b"*" => Self::Asterisk,
            // Redirect before matching prefixes, so that no API sees `..` or `//` in a path.
            _ if !path::is_clean(path) => Self::Redirect,
            _ if config.enable_v2 && v2::serves(path) => Self::V2,
            _ if config.enable_grpc_gateway && gateway::serves(path) => Self::Gateway,
            _ => Self::Admin,
        }
    }
}
