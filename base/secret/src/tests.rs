use std::io::Write as _;
use std::os::fd::AsRawFd as _;

use super::*;
use Flaw::{ByteOrderMark, SeveralLines, Utf16};

fn secret(bytes: impl AsRef<[u8]>) -> Secret {
    Secret::from(bytes.as_ref().to_vec())
}

fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(to_bytes).collect()
}

/// Existing backups and password hashes depend on these bytes (SECRET-1).
#[test]
fn each_kind_of_secret_keeps_its_bytes() {
    let cases: [(&str, &str, &str, &[&str], _); 11] = [
        // File, key, password, join secrets, flaw.
        ("aB", "aB", "aB", &["aB"], None),
        ("Ab", "Ab", "Ab", &["Ab"], None),
        ("aB\n", "aB", "aB", &["aB"], None),
        ("aB\r\n", "aB", "aB", &["aB"], None),
        ("aB\r\n\r\n", "aB", "aB", &["aB"], None),
        (" a B \t\r\n", "a B", " a B \t", &["a B"], None),
        ("\u{feff}a\r\n", "\u{feff}a", "\u{feff}a", &["\u{feff}a"], Some(ByteOrderMark)),
        ("a\n\u{feff}b", "a\n\u{feff}b", "a\n\u{feff}b", &["a", "\u{feff}b"], Some(ByteOrderMark)),
        ("a\nb\n", "a\nb", "a\nb", &["a", "b"], Some(SeveralLines)),
        ("a \r\n\r\nb\r\n", "a \r\n\r\nb", "a \r\n\r\nb", &["a", "b"], Some(SeveralLines)),
        ("", "", "", &[], None),
    ];
    for (file, key, password, lines, flaw) in cases {
        let secret = secret(file);
        assert_eq!(secret.key(), key.as_bytes(), "{file:?}");
        assert_eq!(secret.password(), Ok(password), "{file:?}");
        assert_eq!(secret.lines().unwrap().map(|(_, line)| line).collect::<Vec<_>>(), lines);
        assert_eq!(secret.flaw(), flaw, "{file:?}");
    }
}

#[test]
fn a_blank_line_is_a_flaw_only_in_a_password() {
    for file in ["\na\n", "a\n \n"] {
        assert_eq!(secret(file).flaw(), None, "{file:?}");
        assert_eq!(secret(file).flaw_of_password(), Some(SeveralLines), "{file:?}");
    }
    assert_eq!(secret("a\r\n\r\n").flaw_of_password(), None);
}

#[test]
fn a_list_may_have_several_lines() {
    assert_eq!(secret("a\r\nb\r\n").flaw_of_list(), None);
    assert_eq!(secret("a\n\u{feff}b\n").flaw_of_list(), Some(ByteOrderMark));
}

/// Decoding the file would change the key (SECRET-1).
#[test]
fn utf_16_is_named_and_remains_a_key() {
    for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        for text in ["\u{feff}secret\r\n", "\u{feff}secret", "\u{feff}пароль\r\n"] {
            let bytes = utf16(text, to_bytes);
            let secret = secret(&bytes);
            assert_eq!(secret.flaw(), Some(Utf16), "{text}");
            assert_eq!(secret.key(), bytes);
            assert_eq!(secret.password(), Err(TextError::Utf16));
        }
        assert_eq!(secret(utf16("secret\r\n", to_bytes)).flaw(), Some(Utf16));
    }
}

#[test]
fn a_binary_key_has_no_flaw() {
    let random = b"\x9c\n\x07\xe2q\r\n\xb0\x00A\x81\xfd\x13 \xc7\n";
    for start in [&b""[..], b"\xff\xfe", b"\xfe\xff", b"\xef\xbb\xbf", b"\n "] {
        let bytes = [start, random].concat();
        let secret = secret(&bytes);
        assert_eq!(secret.flaw(), None, "{start:?}");
        assert_eq!(secret.key(), bytes);
        assert_eq!(secret.password(), Err(TextError::Other));
    }
    // One in 2^32 keys begins and ends like this.
    assert_eq!(secret([&b"\xff\xfe"[..], random, b"\n\0"].concat()).flaw(), None);
    // These happen to be valid UTF-8.
    assert_eq!(secret([0; 32]).flaw(), None);
    assert_eq!(secret((0..32).collect::<Vec<u8>>()).flaw(), None);
}

#[test]
fn a_line_leaves_the_rest_of_the_input() {
    let mut input = &b"first \r\nsecond"[..];
    for expected in ["first ", "second", ""] {
        assert_eq!(Secret::read_line(&mut input).unwrap().password(), Ok(expected));
    }
}

/// A second read would find the pipe empty (SECRET-2).
#[test]
fn a_pipe_keeps_its_content() {
    let (reader, mut writer) = io::pipe().unwrap();
    writer.write_all(b"secret\n").unwrap();
    drop(writer);
    let path = format!("/dev/fd/{}", reader.as_raw_fd());
    for _ in 0..2 {
        assert_eq!(Secret::read(path.as_ref()).unwrap().password(), Ok("secret"));
    }
}

#[test]
fn debug_output_omits_the_secret() {
    assert_eq!(format!("{:?}", secret("a")), "Secret { .. }");
}
