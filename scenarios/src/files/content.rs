//! Turns the bytes of an input file into text, within the limit on the size of its kind.

use std::io::{self, Read};

use encoding_rs::{DecoderResult, UTF_8};

/// What a file is expected to contain. This decides how large it may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// A scenario or an isolation spec.
    Scenario,
    /// A file of settings, or a baseline.
    Settings,
    /// A setup, a migration or other SQL.
    Sql,
    /// A schedule, which contains its setup. A saved order is a schedule too.
    Schedule,
    /// A report of a scan, the results of a shard or the expected output of a spec.
    Report,
    /// Source code that a report quotes.
    Code,
}

/// The first bytes of binary files that users give in place of text, with the error for each.
const SIGNATURES: [(&[u8], &str); 7] = [
    (
        b"PGDMP",
        "this is an archive of pg_dump; convert it to SQL with `pg_restore -f`",
    ),
    (
        b"SQLite format 3\0",
        "this is a SQLite database; convert it to SQL with `sqlite3 FILE .dump`",
    ),
    (
        b"\x1f\x8b",
        "this file is compressed with gzip; decompress it with `gunzip`",
    ),
    (
        b"BZh",
        "this file is compressed with bzip2; decompress it with `bunzip2`",
    ),
    (
        b"\xfd7zXZ\0",
        "this file is compressed with xz; decompress it with `unxz`",
    ),
    (
        b"\x28\xb5\x2f\xfd",
        "this file is compressed with Zstandard; decompress it with `unzstd`",
    ),
    (
        b"PK\x03\x04",
        "this is a ZIP archive; extract it with `unzip`",
    ),
];

impl FileKind {
    /// Checks that a file of this kind may have `size` bytes.
    ///
    /// # Errors
    /// Fails with `FileTooLarge` and a remedy if it may not.
    pub fn check_size(self, size: u64) -> io::Result<()> {
        if size <= self.size_max() {
            return Ok(());
        }
        let remedy = match self {
            FileKind::Scenario => "; move a long setup into a file that `setup_file` names",
            FileKind::Sql => {
                "; a check needs few rows, so dump only the schema, and add the rows that matter"
            }
            _ => "",
        };
        let message = format!(
            "the file is larger than {} MiB, the limit for its kind{remedy}",
            self.size_max() >> 20
        );
        Err(io::Error::new(io::ErrorKind::FileTooLarge, message))
    }

    /// Returns the maximum size in bytes. It is lower for TOML, whose parser needs many times the size.
    fn size_max(self) -> u64 {
        match self {
            FileKind::Scenario | FileKind::Settings => 16 << 20,
            FileKind::Sql | FileKind::Schedule | FileKind::Code => 64 << 20,
            FileKind::Report => 512 << 20,
        }
    }

    /// Reads `input`, which may be endless.
    ///
    /// # Errors
    /// Fails if reading fails, or like [`check_size`](Self::check_size).
    pub(super) fn read_bytes(self, input: impl Read) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        input.take(self.size_max() + 1).read_to_end(&mut bytes)?;
        self.check_size(bytes.len() as u64)?;
        Ok(bytes)
    }

    /// Reads `input` as text. It is UTF-8, unless a byte order mark says that it is UTF-16. The mark is
    /// not part of the result.
    ///
    /// # Errors
    /// Fails if reading fails or the input is too large. Fails with `InvalidData`, the line and a remedy
    /// if the input is not such text.
    pub fn read_text(self, input: impl Read) -> io::Result<String> {
        let text = self.decode(&self.read_bytes(input)?);
        text.map_err(|message| io::Error::new(io::ErrorKind::InvalidData, message))
    }

    fn decode(self, bytes: &[u8]) -> Result<String, String> {
        let mut decoder = UTF_8.new_decoder();
        let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
        let mut text = String::with_capacity(capacity.unwrap_or_default());
        let (result, _) = decoder.decode_to_string_without_replacement(bytes, &mut text, true);
        let (end, problem) = match text.find('\0') {
            Some(at) => (at, "has a NUL character, which text never has".to_owned()),
            None if result != DecoderResult::InputEmpty => (
                text.len(),
                format!("is not valid {}", decoder.encoding().name()),
            ),
            // Such a file would be one line, so its first comment would hide all the rest.
            None if !text.contains('\n') && text.trim_end().contains('\r') => {
                return Err(
                    "line 1 ends with only a carriage return; save the file with the \
                     line breaks of Unix or Windows"
                        .to_owned(),
                );
            }
            // A tool that adds a second mark is harmless, but the decoder removes only the first.
            None if text.starts_with('\u{feff}') => {
                return Ok(text.trim_start_matches('\u{feff}').to_owned());
            }
            None => return Ok(text),
        };
        let mut signatures = SIGNATURES.iter();
        if let Some((_, message)) = signatures.find(|(start, _)| bytes.starts_with(start)) {
            return Err((*message).to_owned());
        }
        let line = text[..end].matches('\n').count() + 1;
        let of_dump = match self {
            FileKind::Sql => {
                ", or if it is a dump, write it with `pg_dump --encoding UTF8` or `mysqldump --hex-blob`"
            }
            _ => "",
        };
        Err(format!(
            "line {line} {problem}; save the file as UTF-8{of_dump}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "a\r\nAuftr\u{e4}ge \u{1f600} \u{fffd}\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn a_byte_order_mark_selects_the_encoding_and_is_removed() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            format!("\u{feff}{marked}").into_bytes(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(FileKind::Sql.decode(&bytes).as_deref(), Ok(TEXT));
        }
        assert_eq!(FileKind::Sql.decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn other_bytes_get_their_line_and_a_remedy() {
        let latin1 = [TEXT.as_bytes(), b"Auftr\xe4ge\n"].concat();
        assert_eq!(
            FileKind::Scenario.decode(&latin1).unwrap_err(),
            "line 3 is not valid UTF-8; save the file as UTF-8"
        );
        let error = |bytes: &[u8]| FileKind::Sql.decode(bytes).unwrap_err();
        assert!(error(&latin1).contains("--encoding UTF8"));
        assert!(error(b"\xff\xfea\0\n\0b").starts_with("line 2 is not valid UTF-16LE"));
        assert!(error(&utf16("a\n", u16::to_le_bytes)).starts_with("line 1 has a NUL"));
        assert!(error(b"-- a\rSELECT 1;\r").contains("only a carriage return"));
    }

    #[test]
    fn a_binary_file_is_named_but_text_may_start_like_one() {
        let decode = |bytes: &[u8]| FileKind::Sql.decode(bytes);
        assert!(decode(b"\x1f\x8b\x08\0").unwrap_err().contains("gzip"));
        assert!(decode(b"SQLite format 3\0").unwrap_err().contains(".dump"));
        assert!(decode(b"BZh is a word").is_ok());
    }

    #[test]
    fn endless_input_ends_at_the_limit() {
        let error = FileKind::Settings.read_text(io::repeat(b'a')).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
        assert!(FileKind::Settings.check_size(16 << 20).is_ok());
    }
}
