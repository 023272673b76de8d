//! The formats of PostGIS's `geometry` and `geography`.
//!
//! The binary format is extended well-known binary (EWKB), and the output text is the same in
//! hexadecimal. The input can also be well-known text, such as `SRID=4326;POINT(1 2)`, which is modeled
//! for shapes that have two dimensions and are not empty. The SRID identifies the coordinate system.

use std::fmt;

use super::{Format, skip, take};

pub(super) const GEOMETRY: Format = Format {
    encode: |text| Some(Shape::parse(text)?.to_bytes()),
    decode: |bytes| Some(Shape::from_bytes(bytes)?.to_text()),
};

pub(super) const GEOGRAPHY: Format = Format {
    encode: |text| Some(Shape::parse(text)?.into_geography()?.to_bytes()),
    decode: |bytes| Some(Shape::from_bytes(bytes)?.into_geography()?.to_text()),
};

/// The SRID of a `geometry` whose coordinate system is unknown.
pub(super) const NO_SRID: u32 = 0;

/// The SRID of longitude and latitude, which is the default of `geography`.
pub(super) const WGS_84: u32 = 4_326;

const SRID_MAX: u32 = 999_999;

/// The names of the kinds of shapes, by their number in EWKB.
const KINDS: [&str; 8] = [
    "Geometry",
    "Point",
    "LineString",
    "Polygon",
    "MultiPoint",
    "MultiLineString",
    "MultiPolygon",
    "GeometryCollection",
];

const ANY_KIND: u32 = 0;
const POINT: u32 = 1;
const LINE_STRING: u32 = 2;
const POLYGON: u32 = 3;
const MULTI_POINT: u32 = 4;
const MULTI_POLYGON: u32 = 6;
const COLLECTION: u32 = 7;

/// The suffixes of a kind for its additional dimensions, by the value of their two bits.
const SUFFIXES: [&str; 4] = ["", "M", "Z", "ZM"];

/// The position of those two bits in the type code of EWKB.
const SUFFIX_SHIFT: u32 = 30;

/// The bit of the type code that says that an SRID follows. The lower bits hold the kind.
const HAS_SRID: u32 = 1 << 29;

/// The first byte of EWKB, in the byte order that the server writes.
const LITTLE_ENDIAN: u8 = 1;

/// A modifier such as `(PointZ,4326)`, encoded as in `pg_attribute.atttypmod`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SpatialModifier(pub u32);

impl SpatialModifier {
    pub(super) fn parse(words: &[String], default_srid: u32) -> Option<SpatialModifier> {
        let (name, srid) = match words {
            [name] => (name, NO_SRID),
            [name, srid] => (name, parse_srid(srid)?),
            _ => return None,
        };
        let srid = if srid == NO_SRID { default_srid } else { srid };
        let codes = 0..(KINDS.len() * SUFFIXES.len()) as u32;
        let mut all = codes.map(|code| SpatialModifier(srid << 8 | code));
        all.find(|modifier| {
            modifier
                .name()
                .eq_ignore_ascii_case(name.trim_matches('\''))
        })
    }

    fn srid(self) -> u32 {
        self.0 >> 8
    }

    fn kind(self) -> u32 {
        (self.0 & 0xff) >> 2
    }

    fn suffix(self) -> u32 {
        self.0 & 0b11
    }

    fn name(self) -> String {
        let kind = KINDS.get(self.kind() as usize).unwrap_or(&"");
        format!("{kind}{}", SUFFIXES[self.suffix() as usize])
    }

    /// Returns a value as a column with this modifier stores it, or `None` if it does not match.
    pub(super) fn fit(self, text: &str) -> Option<String> {
        let mut shape = Shape::parse(text)?;
        if shape.srid == NO_SRID {
            shape.srid = self.srid();
        }
        let matches = [NO_SRID, shape.srid].contains(&self.srid())
            && [ANY_KIND, shape.code % HAS_SRID].contains(&self.kind())
            && shape.code >> SUFFIX_SHIFT == self.suffix();
        matches.then(|| shape.to_text())
    }
}

impl fmt::Display for SpatialModifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.srid() {
            _ if self.0 == 0 => Ok(()),
            NO_SRID => write!(f, "({})", self.name()),
            srid => write!(f, "({},{srid})", self.name()),
        }
    }
}

fn parse_srid(text: &str) -> Option<u32> {
    text.parse().ok().filter(|srid| *srid <= SRID_MAX)
}

struct Shape {
    /// The type code of EWKB, without [`HAS_SRID`].
    code: u32,
    srid: u32,
    /// The EWKB that follows the type code and the SRID.
    body: Vec<u8>,
    /// Whether all its points are within the ranges of longitude and latitude.
    is_on_globe: bool,
}

impl Shape {
    fn parse(text: &str) -> Option<Shape> {
        let text = text.to_ascii_uppercase();
        let (srid, text) = match text.split_once(';') {
            Some((prefix, rest)) => (Some(parse_srid(prefix.strip_prefix("SRID=")?)?), rest),
            None => (None, &*text),
        };
        let bytes = hex::decode(text).ok().or_else(|| well_known_text(text))?;
        let mut shape = Shape::from_bytes(&bytes)?;
        shape.srid = srid.unwrap_or(shape.srid);
        Some(shape)
    }

    fn from_bytes(mut bytes: &[u8]) -> Option<Shape> {
        let code = take_code(&mut bytes)?;
        let srid = match code & HAS_SRID {
            0 => NO_SRID,
            _ => take_number(&mut bytes)?,
        };
        let mut shape = Shape {
            code: code & !HAS_SRID,
            srid,
            body: bytes.to_vec(),
            is_on_globe: true,
        };
        shape.check(code % HAS_SRID, &mut bytes)?;
        (bytes.is_empty() && srid <= SRID_MAX).then_some(shape)
    }

    /// Consumes the body of this shape, or of a part of it, which is of the given kind. Returns `None`
    /// if it is malformed.
    fn check(&mut self, kind: u32, bytes: &mut &[u8]) -> Option<()> {
        let count = if kind == POINT {
            1
        } else {
            take_number(bytes)?
        };
        match kind {
            LINE_STRING if count == 1 => None,
            POINT | LINE_STRING => self.take_points(count, bytes).map(drop),
            POLYGON => (0..count).try_for_each(|_| {
                let ring = self.take_points(take_number(bytes)?, bytes)?;
                (ring.len() >= 4 && ring.first() == ring.last()).then_some(())
            }),
            MULTI_POINT..=COLLECTION => (0..count).try_for_each(|_| {
                let code = take_code(bytes)?;
                let part = code % HAS_SRID;
                let has_same_flags = code / HAS_SRID == self.code / HAS_SRID;
                let is_allowed = match kind {
                    COLLECTION => part != COLLECTION,
                    _ => part == kind_of_parts(kind),
                };
                (has_same_flags && is_allowed).then(|| self.check(part, bytes))?
            }),
            _ => None,
        }
    }

    /// Consumes `count` points, and returns the first two coordinates of each.
    fn take_points(&mut self, count: u32, bytes: &mut &[u8]) -> Option<Vec<[f64; 2]>> {
        let further_dimensions = (self.code >> SUFFIX_SHIFT).count_ones() as usize;
        let point = |_| {
            let [x, y] = [take(bytes)?, take(bytes)?].map(f64::from_le_bytes);
            bytes.split_off(..further_dimensions * size_of::<f64>())?;
            self.is_on_globe &= x.abs() <= 180.0 && y.abs() <= 90.0;
            Some([x, y])
        };
        (0..count).map(point).collect()
    }

    /// Returns `None` if the server would change the coordinates, or have to look up the SRID.
    fn into_geography(self) -> Option<Shape> {
        let is_modeled = self.is_on_globe && [NO_SRID, WGS_84].contains(&self.srid);
        is_modeled.then_some(Shape {
            srid: WGS_84,
            ..self
        })
    }

    fn to_bytes(&self) -> Vec<u8> {
        match self.srid {
            NO_SRID => with_code(self.code, &self.body),
            srid => with_code(
                self.code | HAS_SRID,
                &[&srid.to_le_bytes(), &self.body[..]].concat(),
            ),
        }
    }

    fn to_text(&self) -> String {
        hex::encode_upper(self.to_bytes())
    }
}

/// Returns, for example, the kind `Polygon` for the kind `MultiPolygon`.
fn kind_of_parts(kind: u32) -> u32 {
    kind - MULTI_POINT + POINT
}

fn take_number(bytes: &mut &[u8]) -> Option<u32> {
    take(bytes).map(u32::from_le_bytes)
}

/// Consumes the byte order and the type code with which a shape begins.
fn take_code(bytes: &mut &[u8]) -> Option<u32> {
    *bytes = bytes.strip_prefix(&[LITTLE_ENDIAN])?;
    take_number(bytes)
}

fn with_code(code: u32, body: &[u8]) -> Vec<u8> {
    [&[LITTLE_ENDIAN][..], &code.to_le_bytes(), body].concat()
}

/// Converts well-known text to EWKB.
fn well_known_text(text: &str) -> Option<Vec<u8>> {
    let (name, mut rest) = text.split_at(text.find('(')?);
    let kind = KINDS
        .iter()
        .position(|kind| kind.eq_ignore_ascii_case(name.trim_ascii()))?;
    let bytes = shape(kind as u32, &mut rest)?;
    rest.trim_ascii().is_empty().then_some(bytes)
}

/// Consumes the text that follows the name of a kind, and returns the EWKB of that shape.
fn shape(kind: u32, text: &mut &str) -> Option<Vec<u8>> {
    let body = match kind {
        POINT => {
            // The points of a `MULTIPOINT` need no parentheses.
            let has_parentheses = skip(text, "(").is_some();
            let point = coordinates(text)?;
            if has_parentheses {
                skip(text, ")")?;
            }
            point
        }
        LINE_STRING => list(text, &coordinates)?,
        POLYGON => list(text, &|text| list(text, &coordinates))?,
        MULTI_POINT..=MULTI_POLYGON => list(text, &|text| shape(kind_of_parts(kind), text))?,
        _ => return None,
    };
    Some(with_code(kind, &body))
}

/// Consumes a list in parentheses. Returns the number of its items, followed by their bytes.
fn list(text: &mut &str, item: &dyn Fn(&mut &str) -> Option<Vec<u8>>) -> Option<Vec<u8>> {
    skip(text, "(")?;
    let mut items = vec![item(text)?];
    while skip(text, ",").is_some() {
        items.push(item(text)?);
    }
    skip(text, ")")?;
    Some([&(items.len() as u32).to_le_bytes(), &items.concat()[..]].concat())
}

/// Consumes the two coordinates of a point.
fn coordinates(text: &mut &str) -> Option<Vec<u8>> {
    let (pair, rest) = text.split_at(text.find([',', ')'])?);
    *text = rest;
    let (x, y) = pair.trim_ascii().split_once(' ')?;
    let number = |word: &str| {
        word.trim_ascii()
            .parse()
            .ok()
            .filter(|n: &f64| n.is_finite())
    };
    Some([number(x)?, number(y)?].map(f64::to_le_bytes).concat())
}
