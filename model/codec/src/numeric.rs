//! PostgreSQL's binary format of `numeric`: a weight, a sign, a scale and digits in base 10,000.

use std::fmt::Write;

const POSITIVE: u16 = 0x0000;
const NEGATIVE: u16 = 0x4000;
const SPECIAL: [(u16, &str); 3] = [(0xc000, "NaN"), (0xd000, "Infinity"), (0xf000, "-Infinity")];

/// Encodes a number, written as PostgreSQL prints it, in the binary format of `numeric`. Returns
/// `None` if `text` is not such a number.
pub fn encode(text: &str) -> Option<Vec<u8>> {
    let to_bytes = |words: &[u16]| words.iter().flat_map(|word| word.to_be_bytes()).collect();
    if let Some((sign, _)) = SPECIAL.iter().find(|(_, name)| *name == text) {
        return Some(to_bytes(&[0, 0, *sign, 0]));
    }
    let unsigned = text.trim_start_matches('-');
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let before = whole.len().next_multiple_of(4);
    let after = fraction.len().next_multiple_of(4);
    let padded = format!("{whole:0>before$}{fraction:0<after$}");
    let groups = (0..padded.len()).step_by(4);
    let groups = groups.map(|at| padded.get(at..at + 4)?.parse::<u16>().ok());
    let groups: Vec<u16> = groups.collect::<Option<_>>()?;
    let start = groups.iter().position(|group| *group != 0).unwrap_or(0);
    let end = groups
        .iter()
        .rposition(|group| *group != 0)
        .map_or(0, |at| at + 1);
    let (weight, sign) = match end {
        0 => (0, POSITIVE),
        _ => (
            (before / 4) as i16 - 1 - start as i16,
            if text.starts_with('-') {
                NEGATIVE
            } else {
                POSITIVE
            },
        ),
    };
    let header = [
        (end - start) as u16,
        weight as u16,
        sign,
        fraction.len() as u16,
    ];
    Some(to_bytes(&[&header, &groups[start..end]].concat()))
}

/// Decodes a `numeric` from PostgreSQL's binary format to the text that the server would print.
/// Returns `None` if the bytes are invalid.
pub fn decode(bytes: &[u8]) -> Option<String> {
    let pairs = bytes
        .chunks(2)
        .map(|pair| pair.try_into().ok().map(u16::from_be_bytes));
    let words: Vec<u16> = pairs.collect::<Option<_>>()?;
    let (&[count, weight, sign, scale], groups) = words.split_first_chunk()?;
    let weight = i32::from(weight as i16);
    if let Some((_, name)) = SPECIAL.iter().find(|(special, _)| *special == sign) {
        return Some((*name).to_owned());
    }
    if groups.len() != usize::from(count) || scale > 0x3fff || ![POSITIVE, NEGATIVE].contains(&sign)
    {
        return None;
    }
    if groups.iter().any(|group| *group >= 10_000) {
        return None;
    }
    let group = |power: i32| {
        let index = usize::try_from(weight - power).ok();
        index
            .and_then(|index| groups.get(index))
            .copied()
            .unwrap_or(0)
    };
    let mut text = String::from(if sign == NEGATIVE { "-" } else { "" });
    write!(text, "{}", group(weight.max(0))).ok()?;
    for power in (0..weight).rev() {
        write!(text, "{:04}", group(power)).ok()?;
    }
    if scale > 0 {
        text.push('.');
        let length = text.len() + usize::from(scale);
        for power in 1..=i32::from(scale.div_ceil(4)) {
            write!(text, "{:04}", group(-power)).ok()?;
        }
        text.truncate(length);
    }
    Some(text)
}
