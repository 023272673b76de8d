//! The binary format of `numeric`: a weight, a sign, a scale and digits in base 10,000.

use std::fmt::Write;

use bytes::{Buf, BufMut, BytesMut};

const POSITIVE: u16 = 0x0000;
const NEGATIVE: u16 = 0x4000;
const SPECIAL: [(u16, &str); 3] = [(0xc000, "NaN"), (0xd000, "Infinity"), (0xf000, "-Infinity")];

/// Encodes the output text of a number. Returns `None` if it is not one.
pub(super) fn encode(text: &str, out: &mut BytesMut) -> Option<()> {
    if let Some((sign, _)) = SPECIAL.iter().find(|(_, name)| *name == text) {
        [0, 0, *sign, 0]
            .into_iter()
            .for_each(|word| out.put_u16(word));
        return Some(());
    }
    let unsigned = text.trim_start_matches('-');
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let (before, after) = (
        whole.len().next_multiple_of(4),
        fraction.len().next_multiple_of(4),
    );
    let padded = format!("{whole:0>before$}{fraction:0<after$}");
    let groups = (0..padded.len()).step_by(4);
    let groups = groups.map(|at| padded.get(at..at + 4)?.parse::<u16>().ok());
    let groups: Vec<u16> = groups.collect::<Option<_>>()?;
    let start = groups.iter().position(|group| *group != 0).unwrap_or(0);
    let end = groups
        .iter()
        .rposition(|group| *group != 0)
        .map_or(0, |at| at + 1);
    let is_zero = end == 0;
    out.put_u16((end - start) as u16);
    out.put_i16(if is_zero {
        0
    } else {
        (before / 4) as i16 - 1 - start as i16
    });
    out.put_u16(if text.starts_with('-') && !is_zero {
        NEGATIVE
    } else {
        POSITIVE
    });
    out.put_u16(fraction.len() as u16);
    groups[start..end]
        .iter()
        .for_each(|group| out.put_u16(*group));
    Some(())
}

/// Decodes a number to its output text. Returns `None` if the bytes are invalid.
pub(super) fn decode(mut bytes: &[u8]) -> Option<String> {
    let count = usize::from(bytes.try_get_u16().ok()?);
    let weight = i32::from(bytes.try_get_i16().ok()?);
    let sign = bytes.try_get_u16().ok()?;
    let scale = bytes.try_get_u16().ok()?;
    if let Some((_, name)) = SPECIAL.iter().find(|(special, _)| *special == sign) {
        return Some((*name).to_owned());
    }
    if bytes.len() != 2 * count || scale > 0x3fff || ![POSITIVE, NEGATIVE].contains(&sign) {
        return None;
    }
    let groups: Vec<u16> = (0..count).map(|_| bytes.get_u16()).collect();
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
