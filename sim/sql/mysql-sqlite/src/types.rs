//! Declared types, affinities and collations of MySQL, MariaDB and SQLite.

use std::sync::Arc;

use rowlock_model::Dialect;

/// A declared type of a column, or the target of a cast.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DeclaredType {
    /// An integer type, from `TINYINT` (1 byte) to `BIGINT` (8). `BOOLEAN` has 1 byte and `INT`
    /// has 4.
    Int {
        /// The size in bytes.
        bytes: u8,
        /// `UNSIGNED`.
        unsigned: bool,
    },
    /// `DECIMAL(precision, scale)`.
    Decimal {
        /// The total number of digits.
        precision: u8,
        /// The number of digits after the decimal point.
        scale: u8,
        /// `UNSIGNED`.
        unsigned: bool,
    },
    /// `FLOAT` (single precision).
    Float,
    /// `DOUBLE`, `REAL`.
    Double,
    /// `CHAR(n)`: at most `n` characters. Trailing spaces are removed.
    Char(u32),
    /// `VARCHAR(n)`: at most `n` characters.
    Varchar(u32),
    /// `TINYTEXT` to `LONGTEXT`, with the maximum length in bytes.
    Text(u32),
    /// `BINARY(n)`: exactly `n` bytes, padded with zeros.
    Binary(u32),
    /// `VARBINARY(n)`: at most `n` bytes.
    Varbinary(u32),
    /// `TINYBLOB` to `LONGBLOB`, with the maximum length in bytes.
    Blob(u32),
    /// `DATE`.
    Date,
    /// `TIME(fsp)`, where `fsp` is the fractional seconds precision.
    Time(u8),
    /// `DATETIME(fsp)`.
    DateTime(u8),
    /// `TIMESTAMP(fsp)`; the session's time zone is UTC.
    Timestamp(u8),
    /// `YEAR`.
    Year,
    /// `BIT(n)`: an `n`-bit number.
    Bit(u8),
    /// `ENUM(..)`, with its labels.
    Enum(Arc<[Arc<str>]>),
    /// `JSON`.
    Json,
    /// Any SQLite type. Its name determines only the affinity.
    Sqlite {
        /// The type name as written, or empty if none was given.
        name: Arc<str>,
        /// The type affinity ("Datatypes In SQLite", section 3.1).
        affinity: Affinity,
    },
}

impl DeclaredType {
    /// Returns the affinity of a SQLite type, or `Blob` (no affinity) for other types.
    pub fn affinity(&self) -> Affinity {
        match self {
            DeclaredType::Sqlite { affinity, .. } => *affinity,
            _ => Affinity::Blob,
        }
    }

    /// Returns whether this is a numeric type (MySQL, MariaDB).
    pub fn is_number(&self) -> bool {
        matches!(
            self,
            DeclaredType::Int { .. }
                | DeclaredType::Decimal { .. }
                | DeclaredType::Float
                | DeclaredType::Double
                | DeclaredType::Year
                | DeclaredType::Bit(_)
        )
    }

    /// Returns the lowercase type name that drivers report.
    pub fn name(&self) -> String {
        let name = match self {
            DeclaredType::Int { bytes, unsigned } => {
                let base = match bytes {
                    1 => "tinyint",
                    2 => "smallint",
                    3 => "mediumint",
                    4 => "int",
                    _ => "bigint",
                };
                return format!("{base}{}", if *unsigned { " unsigned" } else { "" });
            }
            DeclaredType::Decimal { .. } => "decimal",
            DeclaredType::Float => "float",
            DeclaredType::Double => "double",
            DeclaredType::Char(_) => "char",
            DeclaredType::Varchar(_) => "varchar",
            DeclaredType::Text(bytes) => match bytes {
                0..=255 => "tinytext",
                ..=65_535 => "text",
                ..=16_777_215 => "mediumtext",
                _ => "longtext",
            },
            DeclaredType::Binary(_) => "binary",
            DeclaredType::Varbinary(_) => "varbinary",
            DeclaredType::Blob(bytes) => match bytes {
                0..=255 => "tinyblob",
                ..=65_535 => "blob",
                ..=16_777_215 => "mediumblob",
                _ => "longblob",
            },
            DeclaredType::Date => "date",
            DeclaredType::Time(_) => "time",
            DeclaredType::DateTime(_) => "datetime",
            DeclaredType::Timestamp(_) => "timestamp",
            DeclaredType::Year => "year",
            DeclaredType::Bit(_) => "bit",
            DeclaredType::Enum(_) => "enum",
            DeclaredType::Json => "json",
            DeclaredType::Sqlite { name, .. } => return name.to_lowercase(),
        };
        name.to_owned()
    }
}

/// SQLite's type affinities ("Datatypes In SQLite", section 3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Affinity {
    /// Numbers become text.
    Text,
    /// Text that looks like a number becomes one.
    Numeric,
    /// Like `Numeric`, but casts truncate the fraction.
    Integer,
    /// Like `Numeric`, but integers become floating point.
    Real,
    /// Nothing is converted.
    Blob,
}

impl Affinity {
    /// Returns the affinity of a declared type name (section 3.1, rules 1 to 5).
    pub fn from_type_name(name: &str) -> Affinity {
        let name = name.to_ascii_uppercase();
        let has = |part: &str| name.contains(part);
        if has("INT") {
            Affinity::Integer
        } else if has("CHAR") || has("CLOB") || has("TEXT") {
            Affinity::Text
        } else if has("BLOB") || name.is_empty() {
            Affinity::Blob
        } else if has("REAL") || has("FLOA") || has("DOUB") {
            Affinity::Real
        } else {
            Affinity::Numeric
        }
    }

    /// Returns whether this affinity converts values to numbers.
    pub fn is_numeric(self) -> bool {
        matches!(self, Affinity::Numeric | Affinity::Integer | Affinity::Real)
    }
}

/// A collation: the rules for comparing strings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Collation {
    /// Byte by byte (SQLite's default; `_bin` and binary strings of MySQL).
    #[default]
    Binary,
    /// SQLite `NOCASE`: case-insensitive for ASCII letters.
    NoCase,
    /// SQLite `RTRIM`: ignores trailing spaces.
    RTrim,
    /// `utf8mb4_0900_ai_ci` (MySQL's default): case- and accent-insensitive. Trailing spaces are
    /// significant.
    Utf8mb40900AiCi,
    /// `utf8mb4_general_ci` (MariaDB's default): case- and accent-insensitive. Ignores trailing
    /// spaces.
    Utf8mb4GeneralCi,
    /// `utf8mb4_unicode_ci`: based on an older Unicode version. Ignores trailing spaces.
    Utf8mb4UnicodeCi,
    /// `utf8mb4_unicode_520_ci`.
    Utf8mb4Unicode520Ci,
    /// `utf8mb4_bin`: compares code points. Ignores trailing spaces.
    Utf8mb4Bin,
    /// `utf8mb3_general_ci`: like `utf8mb4_general_ci`, for the Basic Multilingual Plane. Storing
    /// other characters is unsupported.
    Utf8mb3GeneralCi,
    /// `utf8mb3_unicode_ci`.
    Utf8mb3UnicodeCi,
    /// `utf8mb3_bin`.
    Utf8mb3Bin,
    /// `latin1_swedish_ci` (the default for `latin1`): case-insensitive. Ignores trailing spaces.
    /// Storing non-ASCII text in such a column is unsupported.
    Latin1SwedishCi,
    /// `latin1_bin`.
    Latin1Bin,
    /// `ascii_general_ci` (the default for `ascii`).
    AsciiGeneralCi,
    /// `ascii_bin`.
    AsciiBin,
    /// `utf8mb4_uca1400_ai_ci` (MariaDB): like `utf8mb4_0900_ai_ci`, but ignores trailing spaces.
    Utf8mb4Uca1400AiCi,
    /// `utf8mb3_uca1400_ai_ci` (MariaDB).
    Utf8mb3Uca1400AiCi,
}

/// The algorithm by which a collation orders strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollationOrder {
    /// Byte by byte.
    Bytes,
    /// Ignoring the case of ASCII letters.
    NoCase,
    /// Ignoring trailing spaces.
    RTrim,
    /// By code point, padding the shorter string with spaces.
    CodePoints,
    /// By uppercase letters without accents, padding with spaces.
    General,
    /// By Unicode collation weights.
    Unicode {
        /// Whether to use the symbol order of an older Unicode version, which moves some symbols to
        /// the front.
        old: bool,
        /// Whether the shorter string is padded with spaces.
        padded: bool,
    },
}

/// The collations of MySQL and MariaDB with their character sets.
const NAMES: [(Collation, &str, &str); 15] = {
    use Collation as C;
    [
        (C::Binary, "binary", "binary"),
        (C::Utf8mb40900AiCi, "utf8mb4", "utf8mb4_0900_ai_ci"),
        (C::Utf8mb4GeneralCi, "utf8mb4", "utf8mb4_general_ci"),
        (C::Utf8mb4UnicodeCi, "utf8mb4", "utf8mb4_unicode_ci"),
        (C::Utf8mb4Unicode520Ci, "utf8mb4", "utf8mb4_unicode_520_ci"),
        (C::Utf8mb4Bin, "utf8mb4", "utf8mb4_bin"),
        (C::Utf8mb3GeneralCi, "utf8mb3", "utf8mb3_general_ci"),
        (C::Utf8mb3UnicodeCi, "utf8mb3", "utf8mb3_unicode_ci"),
        (C::Utf8mb3Bin, "utf8mb3", "utf8mb3_bin"),
        (C::Latin1SwedishCi, "latin1", "latin1_swedish_ci"),
        (C::Latin1Bin, "latin1", "latin1_bin"),
        (C::AsciiGeneralCi, "ascii", "ascii_general_ci"),
        (C::AsciiBin, "ascii", "ascii_bin"),
        (C::Utf8mb4Uca1400AiCi, "utf8mb4", "utf8mb4_uca1400_ai_ci"),
        (C::Utf8mb3Uca1400AiCi, "utf8mb3", "utf8mb3_uca1400_ai_ci"),
    ]
};

impl Collation {
    /// Returns the default collation for columns that specify none.
    pub fn default_for(dialect: Dialect) -> Collation {
        match dialect {
            Dialect::MySql => Collation::Utf8mb40900AiCi,
            Dialect::MariaDb => Collation::Utf8mb4GeneralCi,
            Dialect::Sqlite | Dialect::Postgres => Collation::Binary,
        }
    }

    /// Returns the collation name.
    pub fn name(self) -> &'static str {
        match self {
            Collation::NoCase => "nocase",
            Collation::RTrim => "rtrim",
            _ => self.entry().2,
        }
    }

    /// Returns the character set (MySQL).
    pub fn charset(self) -> &'static str {
        self.entry().1
    }

    fn entry(self) -> &'static (Collation, &'static str, &'static str) {
        let found = NAMES.iter().find(|(collation, ..)| *collation == self);
        found.unwrap_or(&NAMES[0])
    }

    /// Returns the ordering algorithm.
    pub fn order(self) -> CollationOrder {
        match self {
            Collation::Binary => CollationOrder::Bytes,
            Collation::NoCase => CollationOrder::NoCase,
            Collation::RTrim => CollationOrder::RTrim,
            Collation::Utf8mb4Bin
            | Collation::Utf8mb3Bin
            | Collation::Latin1Bin
            | Collation::AsciiBin => CollationOrder::CodePoints,
            Collation::Utf8mb4GeneralCi
            | Collation::Utf8mb3GeneralCi
            | Collation::Latin1SwedishCi
            | Collation::AsciiGeneralCi => CollationOrder::General,
            Collation::Utf8mb40900AiCi => CollationOrder::Unicode {
                old: false,
                padded: false,
            },
            Collation::Utf8mb4Uca1400AiCi | Collation::Utf8mb3Uca1400AiCi => {
                CollationOrder::Unicode {
                    old: false,
                    padded: true,
                }
            }
            Collation::Utf8mb4UnicodeCi
            | Collation::Utf8mb4Unicode520Ci
            | Collation::Utf8mb3UnicodeCi => CollationOrder::Unicode {
                old: true,
                padded: true,
            },
        }
    }

    /// Returns the default collation of a character set, if it is modeled.
    pub fn default_for_charset(charset: &str, dialect: Dialect) -> Option<Collation> {
        match charset.to_ascii_lowercase().as_str() {
            "utf8mb4" => Some(Collation::default_for(dialect)),
            "latin1" => Some(Collation::Latin1SwedishCi),
            "ascii" => Some(Collation::AsciiGeneralCi),
            "utf8mb3" | "utf8" => Some(Collation::Utf8mb3GeneralCi),
            "binary" => Some(Collation::Binary),
            _ => None,
        }
    }

    /// Looks up a collation by name, if it is modeled.
    pub fn from_name(name: &str, dialect: Dialect) -> Option<Collation> {
        let name = name.to_ascii_lowercase();
        if dialect == Dialect::Sqlite {
            return match name.as_str() {
                "binary" => Some(Collation::Binary),
                "nocase" => Some(Collation::NoCase),
                "rtrim" => Some(Collation::RTrim),
                _ => None,
            };
        }
        if name == "utf8mb4_0900_bin" && dialect == Dialect::MySql {
            return Some(Collation::Binary);
        }
        // `utf8` is the old name of `utf8mb3`.
        let name = match name.strip_prefix("utf8_") {
            Some(rest) => format!("utf8mb3_{rest}"),
            None => name,
        };
        let found = NAMES.iter().find(|(_, _, candidate)| *candidate == name)?.0;
        let only = match found {
            Collation::Utf8mb40900AiCi => Dialect::MySql,
            Collation::Utf8mb4Uca1400AiCi | Collation::Utf8mb3Uca1400AiCi => Dialect::MariaDb,
            _ => dialect,
        };
        (dialect == only).then_some(found)
    }
}
