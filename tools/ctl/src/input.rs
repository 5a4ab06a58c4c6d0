//! Reads the lines of `txn` and `watch -i` from standard input.
//!
//! Lines are bytes, because keys and values need not be UTF-8.

use std::io::{self, BufRead, Cursor, stdin};

use encoding_rs::{Encoding, UTF_8};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// The lines without their newlines. A thread reads them, so that a command can stop waiting.
pub(crate) type Lines = UnboundedReceiver<io::Result<Vec<u8>>>;

/// Starts to read standard input.
pub(crate) fn lines() -> Lines {
    let (sender, receiver) = unbounded_channel();
    std::thread::spawn(move || match decoded(stdin().lock()) {
        Ok(input) => input.split(b'\n').try_for_each(|line| sender.send(line)),
        Err(error) => sender.send(Err(error)),
    });
    receiver
}

/// Only input with a byte order mark is known to be text. It comes from a file, so it ends.
fn decoded(mut input: impl BufRead + 'static) -> io::Result<Box<dyn BufRead>> {
    let start = input.fill_buf()?;
    // A terminal reports its end only once.
    if start.is_empty() {
        return Ok(Box::new(io::empty()));
    }
    if Encoding::for_bom(start).is_none() {
        return Ok(Box::new(input));
    }
    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes)?;
    let (text, encoding, has_errors) = UTF_8.decode(&bytes);
    if has_errors {
        let name = encoding.name();
        return Err(io::Error::other(format!(
            "the input has the byte order mark of {name}, but is not valid {name}"
        )));
    }
    Ok(Box::new(Cursor::new(text.into_owned())))
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn a_byte_order_mark_is_honoured_and_other_bytes_are_kept() {
        let read = |input: &'static [u8]| {
            let mut bytes = Vec::new();
            decoded(input).ok()?.read_to_end(&mut bytes).unwrap();
            Some(bytes)
        };
        assert_eq!(read(b"\xef\xbb\xbfa\n").unwrap(), b"a\n");
        assert_eq!(read(b"\xff\xfea\0\n\0").unwrap(), b"a\n");
        assert_eq!(read(b"a\xff\n").unwrap(), b"a\xff\n");
        assert_eq!(read(b"\xef\xbb\xbfa\xff\n"), None);
    }
}
