//! Decodes string literals written in a character set other than the connection's.

/// The lowercase letters of KOI8-R, starting at 0xC0. The uppercase letters follow in the same
/// order.
const KOI8R: &str = "юабцдефгхийклмнопярстужвьызшэщчъ";

/// Decodes `bytes` in `charset`. Returns `None` if the character set or one of the characters is
/// not supported.
pub(crate) fn decode(charset: &str, bytes: &[u8]) -> Option<String> {
    match charset {
        "utf8mb4" | "utf8mb3" | "utf8" => String::from_utf8(bytes.to_vec()).ok(),
        "latin1" | "ascii" => {
            let is_ascii = bytes.is_ascii();
            is_ascii.then(|| bytes.iter().map(|b| char::from(*b)).collect())
        }
        "cp1251" => bytes.iter().map(|b| cp1251(*b)).collect(),
        "koi8r" => bytes.iter().map(|b| koi8r(*b)).collect(),
        _ => None,
    }
}

fn cp1251(byte: u8) -> Option<char> {
    match byte {
        0..=0x7f => Some(char::from(byte)),
        0xa8 => Some('Ё'),
        0xb8 => Some('ё'),
        0xc0.. => char::from_u32(0x410 + u32::from(byte - 0xc0)),
        _ => None,
    }
}

fn koi8r(byte: u8) -> Option<char> {
    match byte {
        0..=0x7f => Some(char::from(byte)),
        0xa3 => Some('ё'),
        0xb3 => Some('Ё'),
        0xc0..=0xdf => KOI8R.chars().nth(usize::from(byte - 0xc0)),
        0xe0.. => {
            let small = KOI8R.chars().nth(usize::from(byte - 0xe0))?;
            small.to_uppercase().next()
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::decode;

    #[test]
    fn decodes_same_word_in_three_character_sets() {
        let word = Some("тест".to_owned());
        assert_eq!(decode("cp1251", b"\xf2\xe5\xf1\xf2"), word);
        assert_eq!(decode("koi8r", b"\xd4\xc5\xd3\xd4"), word);
        assert_eq!(decode("utf8mb3", "тест".as_bytes()), word);
        assert_eq!(decode("koi8r", b"\xf4"), Some("Т".to_owned()));
        assert_eq!(decode("latin1", b"\xe4"), None);
    }
}
