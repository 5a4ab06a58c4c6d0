//! The methods of all gRPC services, as enums that are generated from the `.proto` files.
//!
//! Each service has an enum of its unary methods, such as [`KvMethod`], and [`UnaryMethod`] has a
//! variant for each of these. The few methods that stream are the variants of [`StreamMethod`].
//! The server matches on them without `_ =>`, so a new method does not compile until it has a
//! handler and a declared permission.

include!(concat!(env!("OUT_DIR"), "/method.rs"));

/// A method of any service.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Method {
    Unary(UnaryMethod),
    Stream(StreamMethod),
}

/// Which sides of a call send a stream of messages.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Kind {
    Unary,
    ServerStream,
    BidiStream,
}

impl Method {
    /// Returns the method of an HTTP path, such as `/etcdserverpb.KV/Range`.
    pub fn find(path: &str) -> Option<Self> {
        let (service, name) = path.strip_prefix('/')?.split_once('/')?;
        let mut signatures = SIGNATURES.iter();
        let index = signatures.position(|&(other_service, other_name, _)| {
            other_service == service && other_name == name
        })?;
        Some(Self::ALL[index])
    }

    /// The full name of its service, such as `etcdserverpb.KV`.
    pub fn service(self) -> &'static str {
        SIGNATURES[self.index()].0
    }

    /// Its name within the service, such as `Range`.
    pub fn name(self) -> &'static str {
        SIGNATURES[self.index()].1
    }

    pub fn kind(self) -> Kind {
        SIGNATURES[self.index()].2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_is_found_by_its_path() {
        for (index, method) in Method::ALL.into_iter().enumerate() {
            let path = format!("/{}/{}", method.service(), method.name());
            assert_eq!((Method::find(&path), method.index()), (Some(method), index));
        }
        let keep_alive = Method::find("/etcdserverpb.Lease/LeaseKeepAlive").unwrap();
        assert_eq!(keep_alive, Method::Stream(StreamMethod::LeaseKeepAlive));
        assert_eq!(keep_alive.kind(), Kind::BidiStream);
        assert_eq!(Method::find("/etcdserverpb.KV/Nothing"), None);
    }
}
