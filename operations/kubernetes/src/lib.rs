//! Decodes the objects that Kubernetes' API server stores, and compares them by field. No I/O.
//!
//! The first bytes of a value select the format, never its key: one resource can hold protobuf,
//! JSON and CBOR. [`decode`] turns each into the JSON that the API returns for the stored version.
//! [`decode_at`] also decides whether a key holds an object at all. A server, whose memory is
//! limited, calls the same methods of [`DecodeLimits`] instead.
//!
//! ```
//! use quorate_kubernetes::{View, decode};
//!
//! let value = br#"{"apiVersion":"example.com/v1","kind":"Widget","metadata":{"name":"a"}}"#;
//! let object = decode(value).expect("it is from Kubernetes")?;
//! let yaml = object.yaml(7, View::default())?;
//! assert!(yaml.ends_with("metadata:\n  name: a\n  resourceVersion: \"7\"\n"));
//! # Ok::<(), quorate_kubernetes::Error>(())
//! ```
//!
//! - DECODE-1: no input causes a panic. Depth, memory and output are bounded.
//! - DECODE-2: kinds and fields that the schema lacks are shown by number, never dropped.
//! - DECODE-3: no output has the data of a Secret, unless the [`View`] asks for it.
//!
//! There is no encoder, on purpose. Protobuf omits some zeros and gives others a meaning, so a
//! decoded object must never be written back into the database. A [`Plan`] sends it to the API
//! server instead.

mod apply;
mod cbor;
mod definition;
mod difference;
mod error;
mod helm;
mod key;
mod labels;
mod manifest;
mod object;
mod protobuf;
mod resource;
mod schema;
mod stored;
mod summary;
mod wire;
mod yaml;

pub use apply::{
    ApiError, ApiErrorKind, ApiRequest, ApiServer, Blueprint, ClusterMatch, Plan, SYSTEM_NAMESPACE,
    StoredSize, compare_cluster,
};
pub use difference::Change;
pub use error::{DecodeLimits, Error};
pub use key::{DEFAULT_ROOT, ObjectKey};
pub use labels::{InvalidSelector, LabelSelector};
pub use manifest::{Manifest, Omission};
pub use object::{Object, View, decode, is_object};
pub use resource::Resource;
pub use stored::decode_at;
pub use summary::Summary;
