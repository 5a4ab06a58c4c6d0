//! Huffman coding of strings, with 5 to 30 bits per character.
//!
//! The code is canonical: the codes of one length are consecutive, in the order of their
//! characters, and each length continues where the previous one ended. So the lengths alone define
//! the code.
//!
//! Source: RFC 7541 §5.2, appendix B.

/// The length of each character's code in bits. The last one is the end-of-string code, which must
/// not occur.
const BITS: [u8; 257] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, //
    28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, //
    10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, //
    15, 6, 12, 10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, //
    7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6, 5, //
    6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, //
    7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, //
    23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, //
    22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, //
    23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23, 26, 26, 20, 19, 22, 23, 22, 25, //
    26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, //
    28, 27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, //
    26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26, 30,
];
const LONGEST: usize = 30;
/// Padding must be shorter than a byte.
const MAX_PADDING: u32 = 7;
/// Codes up to this length are decoded with one table lookup.
const LOOKUP_BITS: usize = 8;

/// The codes of one length.
#[derive(Clone, Copy)]
struct Row {
    first: u32,
    count: u32,
    /// Index of their first character in [`Code::characters`].
    at: u32,
}

struct Code {
    rows: [Row; LONGEST + 1],
    /// All characters, ordered by code.
    characters: [u16; BITS.len()],
    /// Indexed by the next [`LOOKUP_BITS`] bits: a character and its length; length 0 for longer
    /// codes.
    lookup: [(u8, u8); 1 << LOOKUP_BITS],
}

static CODE: Code = code();

const fn code() -> Code {
    let nothing = Row { first: 0, count: 0, at: 0 };
    let mut code = Code {
        rows: [nothing; LONGEST + 1],
        characters: [0; BITS.len()],
        lookup: [(0, 0); 1 << LOOKUP_BITS],
    };
    let mut next = 0;
    let mut at = 0;
    let mut bits = 1;
    while bits <= LONGEST {
        next <<= 1;
        let first = next;
        let begin = at;
        let mut character = 0;
        while character < BITS.len() {
            if BITS[character] as usize == bits {
                code.characters[at as usize] = character as u16;
                if bits <= LOOKUP_BITS {
                    let mut index = (next as usize) << (LOOKUP_BITS - bits);
                    let end = (next as usize + 1) << (LOOKUP_BITS - bits);
                    while index < end {
                        code.lookup[index] = (character as u8, bits as u8);
                        index += 1;
                    }
                }
                next += 1;
                at += 1;
            }
            character += 1;
        }
        code.rows[bits] = Row { first, count: next - first, at: begin };
        bits += 1;
    }
    code
}

/// Appends the decoded string. `None` if `coded` is invalid.
pub(super) fn decode(coded: &[u8], to: &mut Vec<u8>) -> Option<()> {
    // The next `count` bits, in the highest bits of `word`.
    let mut word = 0_u64;
    let mut count = 0_u32;
    let mut rest = coded;
    loop {
        while count <= 56
            && let Some((&byte, tail)) = rest.split_first()
        {
            word |= u64::from(byte) << (56 - count);
            count += 8;
            rest = tail;
        }
        let (character, bits) = match CODE.lookup[(word >> (64 - LOOKUP_BITS)) as usize] {
            (_, 0) => long(word),
            (character, bits) => (u16::from(character), u32::from(bits)),
        };
        if bits > count {
            // The rest must be padding: the first bits of the end-of-string code, which are ones.
            let padding = count <= MAX_PADDING && word.leading_ones() >= count;
            return padding.then_some(());
        }
        to.push(u8::try_from(character).ok()?);
        word <<= bits;
        count -= bits;
    }
}

/// Decodes a character whose code is longer than [`LOOKUP_BITS`].
fn long(word: u64) -> (u16, u32) {
    for (bits, row) in CODE.rows.iter().enumerate().skip(LOOKUP_BITS + 1) {
        let index = ((word >> (64 - bits)) as u32).wrapping_sub(row.first);
        if index < row.count {
            return (CODE.characters[(row.at + index) as usize], bits as u32);
        }
    }
    unreachable!("the code is complete")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a string with the same tables.
    fn encode(text: &[u8]) -> Vec<u8> {
        let mut bits = String::new();
        for &character in text {
            let len = usize::from(BITS[usize::from(character)]);
            let row = &CODE.rows[len];
            let characters = &CODE.characters[row.at as usize..][..row.count as usize];
            let index = characters.iter().position(|found| *found == u16::from(character));
            let code = row.first as usize + index.expect("each character has a code");
            bits.push_str(&format!("{code:0len$b}"));
        }
        let len = bits.len().next_multiple_of(8);
        let bits = format!("{bits:1<len$}");
        let bytes =
            bits.as_bytes().chunks(8).map(|byte| std::str::from_utf8(byte).expect("digits"));
        bytes.map(|byte| u8::from_str_radix(byte, 2).expect("binary")).collect()
    }

    fn decoded(coded: &[u8]) -> Option<Vec<u8>> {
        let mut text = Vec::new();
        decode(coded, &mut text)?;
        Some(text)
    }

    #[test]
    fn the_rfc_examples_are_decoded() {
        // RFC 7541, C.4.1, C.4.3 and C.6.1.
        for (coded, text) in [
            (
                &[0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff][..],
                &b"www.example.com"[..],
            ),
            (&[0x25, 0xa8, 0x49, 0xe9, 0x5b, 0xb8, 0xe8, 0xb4, 0xbf], b"custom-value"),
            (&[0xae, 0xc3, 0x77, 0x1a, 0x4b], b"private"),
        ] {
            assert_eq!(decoded(coded).expect("a string"), text);
        }
    }

    #[test]
    fn every_character_decodes_at_any_position() {
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(decoded(&encode(&all)).expect("a string"), all);
        for first in 0..=255 {
            for rest in [&b""[..], b"0", b"a~", b"\0\xff"] {
                let text = [&[first], rest].concat();
                assert_eq!(decoded(&encode(&text)).expect("a string"), text);
            }
        }
    }

    #[test]
    fn invalid_padding_and_the_eos_symbol_are_refused() {
        // `0` is 00000, followed by three bits of padding.
        assert_eq!(decoded(&[0b0000_0111]), Some(b"0".to_vec()));
        assert_eq!(decoded(&[0b0000_0000]), None);
        assert_eq!(decoded(&[0b0000_0111, 0xff]), None);
        assert_eq!(decoded(&[0xff]), None);
        assert_eq!(decoded(&[0xff, 0xff, 0xff, 0xfc]), None);
        assert_eq!(decoded(&[0xff, 0xff, 0xff, 0xff]), None);
        assert_eq!(decoded(&[]), Some(Vec::new()));
    }
}
