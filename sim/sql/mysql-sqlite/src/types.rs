//! Declared types, affinities and collations of MySQL, MariaDB and SQLite.

use std::sync::Arc;

use rowlock_model::Dialect;

/// A declared type of a column, or the target of a cast.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum DeclaredType {
    /// `TINYINT` (1) to `BIGINT` (8); `BOOLEAN` is 1, `INT` is 4.
    Int {
        /// How many bytes.
        bytes: u8,
        /// `UNSIGNED`.
        unsigned: bool,
    },
    /// `DECIMAL(precision, scale)`.
    Decimal {
        /// Digits in all.
        precision: u8,
        /// Digits after the point.
        scale: u8,
        /// `UNSIGNED`.
        unsigned: bool,
    },
    /// `FLOAT` (single precision).
    Float,
    /// `DOUBLE`, `REAL`.
    Double,
    /// `CHAR(n)`: at most so many characters; trailing spaces are lost.
    Char(u32),
    /// `VARCHAR(n)`: at most so many characters.
    Varchar(u32),
    /// `TINYTEXT` to `LONGTEXT`: at most so many bytes.
    Text(u32),
    /// `BINARY(n)`: exactly so many bytes, filled with zeros.
    Binary(u32),
    /// `VARBINARY(n)`: at most so many bytes.
    Varbinary(u32),
    /// `TINYBLOB` to `LONGBLOB`: at most so many bytes.
    Blob(u32),
    /// `DATE`.
    Date,
    /// `TIME(fsp)`, digits of the fraction.
    Time(u8),
    /// `DATETIME(fsp)`.
    DateTime(u8),
    /// `TIMESTAMP(fsp)`; the session's time zone is UTC.
    Timestamp(u8),
    /// `YEAR`.
    Year,
    /// `BIT(n)`: so many bits of a number.
    Bit(u8),
    /// `ENUM(..)`, its labels.
    Enum(Arc<[Arc<str>]>),
    /// `JSON`.
    Json,
    /// Any type of SQLite: its name as written decides an affinity and nothing else.
    Sqlite {
        /// As written; empty if no type was written.
        name: Arc<str>,
        /// What values prefer to become ("Datatypes In SQLite", section 3.1).
        affinity: Affinity,
    },
}

impl DeclaredType {
    /// The affinity, for columns of SQLite; `Blob` (none) for others.
    pub fn affinity(&self) -> Affinity {
        match self {
            DeclaredType::Sqlite { affinity, .. } => *affinity,
            _ => Affinity::Blob,
        }
    }

    /// Whether its values are numbers (MySQL, MariaDB).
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

    /// The name of the type as drivers give it, lower case.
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

/// The affinities of SQLite ("Datatypes In SQLite", section 3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Affinity {
    /// Numbers become text.
    Text,
    /// Text that looks like a number becomes one.
    Numeric,
    /// As `Numeric`; casts cut the fraction.
    Integer,
    /// As `Numeric`, and integers become floating point.
    Real,
    /// Nothing is converted.
    Blob,
}

impl Affinity {
    /// The affinity of a declared type name (section 3.1, rules 1 to 5).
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

    /// Whether values become numbers.
    pub fn is_numeric(self) -> bool {
        matches!(self, Affinity::Numeric | Affinity::Integer | Affinity::Real)
    }
}

/// How texts are compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Collation {
    /// Byte by byte (SQLite's default; `_bin` and binary strings of MySQL).
    #[default]
    Binary,
    /// SQLite `NOCASE`: ASCII letters without their case.
    NoCase,
    /// SQLite `RTRIM`: trailing spaces do not count.
    RTrim,
    /// `utf8mb4_0900_ai_ci` (MySQL's default): without case and accents; trailing spaces count.
    Utf8mb40900AiCi,
    /// `utf8mb4_general_ci` (MariaDB's default): without case and accents; trailing spaces do not
    /// count.
    Utf8mb4GeneralCi,
    /// `utf8mb4_unicode_ci`: as an older version of Unicode has it; trailing spaces do not count.
    Utf8mb4UnicodeCi,
    /// `utf8mb4_unicode_520_ci`.
    Utf8mb4Unicode520Ci,
    /// `utf8mb4_bin`: by code point; trailing spaces do not count.
    Utf8mb4Bin,
    /// `utf8mb3_general_ci`: as `utf8mb4_general_ci`, for characters of the basic plane; others are refused
    /// when they are stored.
    Utf8mb3GeneralCi,
    /// `utf8mb3_unicode_ci`.
    Utf8mb3UnicodeCi,
    /// `utf8mb3_bin`.
    Utf8mb3Bin,
    /// `latin1_swedish_ci` (the usual one of `latin1`): without case; trailing spaces do not count. Texts
    /// of such a column are ASCII: others are refused when they are stored.
    Latin1SwedishCi,
    /// `latin1_bin`.
    Latin1Bin,
    /// `ascii_general_ci` (the usual one of `ascii`).
    AsciiGeneralCi,
    /// `ascii_bin`.
    AsciiBin,
}

/// The rule by which a collation orders texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollationOrder {
    /// Byte by byte.
    Bytes,
    /// Without the case of ASCII letters.
    NoCase,
    /// Without trailing spaces.
    RTrim,
    /// By code point, the shorter text filled with spaces.
    CodePoints,
    /// By capital letters without accents, filled with spaces.
    General,
    /// By weights of Unicode.
    Unicode {
        /// With some signs in front of all letters, as an old version has them.
        old: bool,
        /// The shorter text is filled with spaces.
        padded: bool,
    },
}

/// The collations of MySQL and MariaDB with their character sets.
const NAMES: [(Collation, &str, &str); 13] = {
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
    ]
};

impl Collation {
    /// The collation of columns that name none.
    pub fn default_for(dialect: Dialect) -> Collation {
        match dialect {
            Dialect::MySql => Collation::Utf8mb40900AiCi,
            Dialect::MariaDb => Collation::Utf8mb4GeneralCi,
            Dialect::Sqlite | Dialect::Postgres => Collation::Binary,
        }
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Collation::NoCase => "nocase",
            Collation::RTrim => "rtrim",
            _ => self.entry().2,
        }
    }

    /// Its character set (MySQL).
    pub fn charset(self) -> &'static str {
        self.entry().1
    }

    fn entry(self) -> &'static (Collation, &'static str, &'static str) {
        let found = NAMES.iter().find(|(collation, ..)| *collation == self);
        found.unwrap_or(&NAMES[0])
    }

    /// How it orders texts.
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
            Collation::Utf8mb4UnicodeCi
            | Collation::Utf8mb4Unicode520Ci
            | Collation::Utf8mb3UnicodeCi => CollationOrder::Unicode {
                old: true,
                padded: true,
            },
        }
    }

    /// The usual collation of a character set, if it is modelled.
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

    /// The collation called `name`, if it is modelled.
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
        let found = NAMES.iter().find(|(_, _, known)| *known == name)?.0;
        let only_mysql = found == Collation::Utf8mb40900AiCi;
        (dialect == Dialect::MySql || !only_mysql).then_some(found)
    }
}
