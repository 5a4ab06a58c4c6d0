//! Entry points for the fuzz targets in `fuzz/`, compiled only with `cfg(fuzzing)`.

/// Decodes a JSON request of the gateway. The first byte selects the method, and the second one is
/// the length of the pieces in which the JSON arrives.
pub fn gateway(bytes: &[u8]) {
    if let Some((&[pick, piece], bytes)) = bytes.split_first_chunk() {
        crate::gateway::fuzz(pick, piece, bytes);
    }
}

/// Parses a v2 request: path, query, media type and body, separated by newlines.
pub fn v2_request(bytes: &[u8]) {
    crate::v2::fuzz(bytes);
}

/// Parses the input of an HTTP/1.1 connection.
pub fn fast_path(bytes: &[u8]) {
    crate::router::fast_path::fuzz(bytes);
}
