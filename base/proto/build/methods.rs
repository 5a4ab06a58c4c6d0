//! Generates the enums of `src/method.rs`.

use std::fmt::Write as _;

use tonic_prost_build::FileDescriptorSet;

const DERIVE: &str = "#[derive(Clone, Copy, Debug, Eq, PartialEq)]";

/// Returns the code of the enums, and of the tables that list all methods.
pub(crate) fn generate(files: &FileDescriptorSet) -> String {
    // `Method::find` searches in order, so etcd's services, which are called most, come first.
    let mut files: Vec<_> = files.file.iter().collect();
    files.sort_by_key(|file| file.package() != "etcdserverpb");
    let services =
        files.iter().flat_map(|file| file.service.iter().map(|service| (file.package(), service)));
    let mut code = String::new();
    let mut unary = vec![];
    let mut streams = vec![];
    let mut rows = vec![];
    for (package, service) in services {
        let name = service.name().replace("KV", "Kv");
        let mut variants = vec![];
        for method in &service.method {
            let (value, kind) = if method.server_streaming() {
                let variant = format!("{name}{}", method.name().trim_start_matches(&name));
                streams.push(variant.clone());
                let is_bidi = method.client_streaming();
                let kind = if is_bidi { "BidiStream" } else { "ServerStream" };
                (format!("Stream(StreamMethod::{variant})"), kind)
            } else {
                assert!(!method.client_streaming(), "no such kind is served");
                variants.push(method.name());
                let variant = format!("{name}({name}Method::{})", method.name());
                (format!("Unary(UnaryMethod::{variant})"), "Unary")
            };
            let signature = format!("(\"{package}.{}\", {:?}, ", service.name(), method.name());
            rows.push((format!("Method::{value}"), signature + "Kind::" + kind + ")"));
        }
        if !variants.is_empty() {
            code += &enumeration(&format!("{name}Method"), &variants.join(", "));
            unary.push(format!("{name}({name}Method)"));
        }
    }
    code += &enumeration("UnaryMethod", &unary.join(", "));
    code + &enumeration("StreamMethod", &streams.join(", ")) + &tables(&rows)
}

fn enumeration(name: &str, variants: &str) -> String {
    format!("{DERIVE} pub enum {name} {{ {variants} }}\n")
}

/// `rows` has the expression of each method, and that of its service, name and kind.
fn tables(rows: &[(String, String)]) -> String {
    let mut all = String::new();
    let mut signatures = String::new();
    let mut indexes = String::new();
    for (index, (method, signature)) in rows.iter().enumerate() {
        let _ = writeln!(all, "{method},");
        let _ = writeln!(signatures, "{signature},");
        let _ = writeln!(indexes, "{method} => {index},");
    }
    let count = rows.len();
    format!(
        "static SIGNATURES: [(&str, &str, Kind); {count}] = [{signatures}];
        impl Method {{
            /// All methods of all services.
            pub const ALL: [Self; {count}] = [{all}];
            /// The position in [`Self::ALL`].
            #[inline] pub const fn index(self) -> usize {{ match self {{ {indexes} }} }}
        }}"
    )
}
