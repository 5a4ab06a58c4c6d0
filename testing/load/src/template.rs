//! Pre-encoded requests with placeholders for the parts that vary.

use fastrand::Rng;

/// Placeholder for the key's number, in decimal digits of the same length.
pub const DIGITS: &str = "#################";
/// At least eight of these in a row are replaced with random bytes.
pub const FILLER: u8 = b'~';
/// Placeholder for the time at which the request was due. Watch latencies are measured from it.
pub const TIME: &str = "@@@@@@@@@@@@@@@@";

/// Length of a gRPC message's prefix: compression flag and message length.
const FRAME_BYTES: usize = 5;
/// HTTP/2's default maximum frame size.
const MAX_BYTES: usize = 16_384;

/// A kind of request, encoded except for its placeholders.
#[derive(Clone, Debug)]
pub struct Template {
    pub(crate) dialect: Dialect,
    bytes: Vec<u8>,
    placeholders: Vec<Placeholder>,
    pub(crate) min_response_bytes: usize,
}

/// The protocol of requests.
#[derive(Clone, Debug)]
pub(crate) enum Dialect {
    /// gRPC over HTTP/2, with the method's path and the client's token (empty without
    /// authentication).
    Grpc { path: String, token: String },
    /// HTTP/1.1; the template contains the complete request.
    Http,
}

#[derive(Clone, Debug)]
struct Placeholder {
    start: usize,
    length: usize,
    kind: Kind,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Key,
    Random,
    Time,
}

impl Template {
    /// A gRPC call. It fails if the response's message has fewer than `min_response_bytes`.
    pub fn grpc(path: &str, message: &[u8], min_response_bytes: usize) -> Self {
        assert!(message.len() <= MAX_BYTES - FRAME_BYTES, "a message larger than a frame");
        let length = u32::try_from(message.len()).expect("below 16 KiB");
        let mut bytes = vec![0];
        bytes.extend(length.to_be_bytes());
        bytes.extend(message);
        let dialect = Dialect::Grpc { path: path.to_owned(), token: String::new() };
        Self::new(dialect, bytes, min_response_bytes + FRAME_BYTES)
    }

    /// Adds the token of a login to a gRPC call. All calls on a connection must have the same one.
    pub fn with_token(mut self, new: &str) -> Self {
        if let Dialect::Grpc { token, .. } = &mut self.dialect {
            new.clone_into(token);
        }
        self
    }

    /// An HTTP/1.1 request with a form as its body. It fails if the response's body has fewer than
    /// `min_response_bytes`.
    pub fn http(method: &str, path: &str, form: &str, min_response_bytes: usize) -> Self {
        let mut text = format!("{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n");
        if !form.is_empty() {
            text += "Content-Type: application/x-www-form-urlencoded\r\n";
            text += &format!("Content-Length: {}\r\n", form.len());
        }
        text += &format!("\r\n{form}");
        Self::new(Dialect::Http, text.into_bytes(), min_response_bytes)
    }

    fn new(dialect: Dialect, bytes: Vec<u8>, min_response_bytes: usize) -> Self {
        let mut placeholders = Vec::new();
        let mut at = 0;
        while let Some(&first) = bytes.get(at) {
            let length = bytes[at..].iter().take_while(|byte| **byte == first).count();
            let kind = match first {
                b'#' if length == DIGITS.len() => Some(Kind::Key),
                b'@' if length == TIME.len() => Some(Kind::Time),
                FILLER if length >= 8 => Some(Kind::Random),
                _ => None,
            };
            placeholders.extend(kind.map(|kind| Placeholder { start: at, length, kind }));
            at += length;
        }
        Self { dialect, bytes, placeholders, min_response_bytes }
    }

    /// Writes a request: the gRPC message with its prefix, or the complete HTTP/1.1 request.
    pub(crate) fn write(&self, key: u32, due: u64, rng: &mut Rng, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend(&self.bytes);
        for placeholder in &self.placeholders {
            let bytes = &mut out[start + placeholder.start..][..placeholder.length];
            match placeholder.kind {
                Kind::Key => write_decimal(key, bytes),
                Kind::Random => rng.fill(bytes),
                Kind::Time => write_time(due, bytes),
            }
        }
    }
}

fn write_decimal(mut number: u32, bytes: &mut [u8]) {
    for byte in bytes.iter_mut().rev() {
        *byte = b'0' + u8::try_from(number % 10).expect("a digit");
        number /= 10;
    }
}

fn write_time(nanos: u64, bytes: &mut [u8]) {
    for (at, byte) in bytes.iter_mut().rev().enumerate() {
        let digit = u32::try_from(nanos >> (4 * at) & 15).expect("four bits");
        *byte = char::from_digit(digit, 16).map_or(b'0', |digit| digit as u8);
    }
}

/// Returns the due time at the start of a value.
pub(crate) fn read_time(value: &[u8]) -> Option<u64> {
    let digits = value.get(..TIME.len())?;
    u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::{DIGITS, TIME, Template, read_time};

    #[test]
    fn placeholders_are_filled_and_the_rest_is_kept() {
        let message = format!("key {DIGITS}; {TIME}; ~~~~~~~~; # @@ ~~~");
        let template = Template::grpc("/S/M", message.as_bytes(), 0);
        let (mut out, mut rng) = (vec![b'x'], Rng::with_seed(1));
        template.write(4_294_967_295, 0xabc, &mut rng, &mut out);
        assert_eq!(out[..6], [b'x', 0, 0, 0, 0, u8::try_from(message.len()).expect("short")]);
        let text = String::from_utf8_lossy(&out[6..]);
        assert!(text.starts_with("key 00000004294967295; 0000000000000abc; "), "{text}");
        assert!(text.ends_with("; # @@ ~~~") && !text.contains("~~~~"), "{text}");
        assert_eq!(read_time(b"0000000000000abcrest"), Some(0xabc));
    }

    #[test]
    fn a_form_request_has_the_correct_content_length() {
        let template = Template::http("PUT", "/v2/keys/a", "value=1", 0);
        let mut out = Vec::new();
        template.write(0, 0, &mut Rng::with_seed(1), &mut out);
        let text = String::from_utf8_lossy(&out);
        assert!(text.contains("Content-Length: 7\r\n") && text.ends_with("\r\n\r\nvalue=1"));
    }
}
