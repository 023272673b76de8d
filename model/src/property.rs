//! Identifies the property that a run violates.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::guarantee::Guarantee;

/// A property that a run can violate.
///
/// It is displayed and written to JSON as its [name](Property::name), and can be compared with a
/// name: `violation.property == "no race"`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Property {
    /// A built-in check.
    Guarantee(Guarantee),
    /// A process returned an error, or a program exited unsuccessfully.
    Failed,
    /// A process is blocked forever.
    Stuck,
    /// A process panicked.
    Panic,
    /// A property that the user has defined under this name, as an SQL query or as a monitor
    /// written in Rust. It is distinct from a built-in property, even one with the same name.
    Stated(Arc<str>),
    /// A worker stays alive after an outage or a lost connection, but takes no more jobs.
    Stalled,
}

impl Property {
    /// Returns the built-in property that has exactly this name, or otherwise a user-defined
    /// property with the name.
    ///
    /// This is for parsing files, which store only the name of a property.
    pub fn from_name(name: &str) -> Property {
        Property::built_in(name).unwrap_or_else(|| Property::Stated(name.into()))
    }

    fn built_in(name: &str) -> Option<Property> {
        let guarantees = Guarantee::ALL.map(Property::Guarantee);
        [
            Property::Failed,
            Property::Stuck,
            Property::Panic,
            Property::Stalled,
        ]
        .into_iter()
        .chain(guarantees)
        .find(|property| property.name() == name)
    }

    /// Returns the name, as shown in verdicts.
    pub fn name(&self) -> &str {
        match self {
            Property::Guarantee(guarantee) => guarantee.name(),
            Property::Failed => "failed",
            Property::Stuck => "stuck",
            Property::Panic => "panic",
            Property::Stalled => "every worker keeps taking jobs",
            Property::Stated(name) => name,
        }
    }

    /// Returns the built-in check, if the property is one.
    pub fn guarantee(&self) -> Option<Guarantee> {
        match self {
            Property::Guarantee(guarantee) => Some(*guarantee),
            _ => None,
        }
    }

    /// Returns whether this is the user-defined property named `name`. A built-in property of that
    /// name does not count.
    pub fn is_stated_as(&self, name: &str) -> bool {
        matches!(self, Property::Stated(own) if **own == *name)
    }
}

impl From<Guarantee> for Property {
    fn from(guarantee: Guarantee) -> Property {
        Property::Guarantee(guarantee)
    }
}

impl PartialEq<Guarantee> for Property {
    fn eq(&self, guarantee: &Guarantee) -> bool {
        self.guarantee() == Some(*guarantee)
    }
}

impl PartialEq<str> for Property {
    fn eq(&self, name: &str) -> bool {
        self.name() == name
    }
}

impl PartialEq<&str> for Property {
    fn eq(&self, name: &&str) -> bool {
        self.name() == *name
    }
}

impl fmt::Display for Property {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The serialized form of a [`Property`].
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Serialized {
    Name(String),
    /// A user-defined property that has the same name as a built-in one. Only binary formats use
    /// this form. The partial results of a search on several machines are stored in such a format,
    /// and the two properties must stay distinct when those are merged.
    Stated([Arc<str>; 1]),
}

impl Serialize for Property {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let serialized = match self {
            Property::Stated(name)
                if !serializer.is_human_readable() && Property::built_in(name).is_some() =>
            {
                Serialized::Stated([Arc::clone(name)])
            }
            _ => Serialized::Name(self.name().to_owned()),
        };
        serialized.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Property {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Property, D::Error> {
        Ok(match Serialized::deserialize(deserializer)? {
            Serialized::Name(name) => Property::from_name(&name),
            Serialized::Stated([name]) => Property::Stated(name),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_holds_the_name() {
        for (property, json) in [
            (Property::Guarantee(Guarantee::NoRace), r#""no race""#),
            (Property::Failed, r#""failed""#),
            (Property::Stuck, r#""stuck""#),
            (Property::Panic, r#""panic""#),
            (Property::Stated("no-race".into()), r#""no-race""#),
        ] {
            assert_eq!(serde_json::to_string(&property).unwrap(), json);
            assert_eq!(serde_json::from_str::<Property>(json).unwrap(), property);
        }
    }

    #[test]
    fn stated_property_is_not_the_built_in_of_its_name() {
        let stated = Property::Stated("no race".into());
        assert_eq!(stated, "no race");
        assert_ne!(stated, Guarantee::NoRace);
        assert_eq!(serde_json::to_string(&stated).unwrap(), r#""no race""#);
    }
}
