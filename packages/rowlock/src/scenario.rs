//! The description of a check, and its form as a scenario file.

use std::fmt::{self, Display, Write};

/// A TOML value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Bool(bool),
    Integer(u32),
    Text(String),
    List(Vec<Value>),
    Table(Table),
}

impl From<bool> for Value {
    fn from(value: bool) -> Value {
        Value::Bool(value)
    }
}

impl From<u32> for Value {
    fn from(value: u32) -> Value {
        Value::Integer(value)
    }
}

impl From<&str> for Value {
    fn from(value: &str) -> Value {
        Value::Text(value.to_owned())
    }
}

impl From<Vec<String>> for Value {
    fn from(words: Vec<String>) -> Value {
        Value::List(words.into_iter().map(Value::Text).collect())
    }
}

impl Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Bool(value) => value.fmt(f),
            Value::Integer(value) => value.fmt(f),
            Value::Text(text) => write_text(text, f),
            Value::List(values) => {
                let values = Vec::from_iter(values.iter().map(Value::to_string));
                write!(f, "[{}]", values.join(", "))
            }
            Value::Table(table) => write!(f, "{{ {} }}", table.pairs().join(", ")),
        }
    }
}

/// Writes a string as it is where TOML allows that, so that an error can point into the SQL.
fn write_text(text: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let needs_escape = |c: char| c.is_control() && c != '\n' && c != '\t';
    if text.contains(['\n', '"', '\\']) && !text.contains("'''") && !text.contains(needs_escape) {
        // TOML drops a line break that follows the opening delimiter.
        return write!(f, "'''\n{text}'''");
    }
    f.write_char('"')?;
    for c in text.chars() {
        match c {
            '"' | '\\' => write!(f, "\\{c}")?,
            _ if c.is_control() => write!(f, "\\u{:04X}", u32::from(c))?,
            _ => f.write_char(c)?,
        }
    }
    f.write_char('"')
}

/// Keys with their values, in the order in which they were first set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Table(Vec<(&'static str, Value)>);

impl Table {
    pub(crate) fn set(&mut self, key: &'static str, value: impl Into<Value>) {
        let value = value.into();
        match self.0.iter_mut().find(|(name, _)| *name == key) {
            Some((_, old)) => *old = value,
            None => self.0.push((key, value)),
        }
    }

    pub(crate) fn with(mut self, key: &'static str, value: impl Into<Value>) -> Table {
        self.set(key, value);
        self
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Value> {
        let pair = self.0.iter().find(|(name, _)| *name == key);
        pair.map(|(_, value)| value)
    }

    fn pairs(&self) -> Vec<String> {
        Vec::from_iter(self.0.iter().map(|(key, value)| format!("{key} = {value}")))
    }
}

/// The parts of a scenario file. `docs/reference/keys.md` describes their keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scenario {
    /// The top-level keys that have no field of their own.
    pub(crate) keys: Table,
    pub(crate) bounds: Table,
    pub(crate) setup_steps: Vec<Table>,
    pub(crate) processes: Vec<Table>,
    /// The indexes in `processes` of the clients whose closures get their name and number.
    pub(crate) numbered: Vec<usize>,
    /// Each property with its kind: `never`, `at_end` or `sometimes`.
    pub(crate) properties: Vec<(&'static str, Table)>,
}

impl Scenario {
    /// Returns the label of the first process, such as `worker-1`.
    pub(crate) fn first_label(&self) -> Option<String> {
        let process = self.processes.first()?;
        match (process.get("name")?, process.get("count")) {
            (Value::Text(name), Some(Value::Integer(2..))) => Some(format!("{name}-1")),
            (Value::Text(name), _) => Some(name.clone()),
            _ => None,
        }
    }
}

/// Returns one definition for each process of `client`, with its name and number at the end of its
/// command. The copies of a single definition would share one recording of their behavior.
fn numbered_processes(client: &Table) -> Vec<Table> {
    let count = client.get("count").unwrap_or(&Value::Integer(1));
    let (Some(Value::Text(name)), Some(Value::List(command)), &Value::Integer(count @ 1..)) =
        (client.get("name"), client.get("command"), count)
    else {
        // The command explains what is wrong with the definition, such as a count of 0.
        return vec![client.clone()];
    };
    let process = |number: u32| {
        let name = match count {
            1 => name.clone(),
            _ => format!("{name}-{number}"),
        };
        let mut command = command.clone();
        command.push(Value::Text(serde_json::json!([name, number]).to_string()));
        let process = client.clone().with("name", &*name).with("count", 1);
        process.with("command", Value::List(command))
    };
    (1..=count).map(process).collect()
}

impl Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut keys = self.keys.clone();
        if !self.bounds.0.is_empty() {
            keys.set("bounds", Value::Table(self.bounds.clone()));
        }
        if !keys.has("handled") && self.properties.iter().all(|(kind, _)| *kind == "sometimes") {
            let defaults = ["no race", "no leak"].map(Value::from);
            keys.set("guarantees", Value::List(defaults.into()));
        }
        writeln!(f, "{}", keys.pairs().join("\n"))?;
        let steps = self.setup_steps.iter().map(|table| ("setup_step", table));
        let mut processes = Vec::new();
        for (at, client) in self.processes.iter().enumerate() {
            if self.numbered.contains(&at) {
                processes.extend(numbered_processes(client));
            } else {
                processes.push(client.clone());
            }
        }
        let processes = processes.iter().map(|table| ("process", table));
        let properties = self.properties.iter().map(|(kind, table)| (*kind, table));
        for (name, table) in steps.chain(processes).chain(properties) {
            writeln!(f, "\n[[{name}]]\n{}", table.pairs().join("\n"))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_survives_as_toml() {
        for text in [
            "", "a 'b'", "\"a\"", "\na\n'", "a\n'''", "\\n", "a\r\nb", "\0\x7f\t", "é\n",
        ] {
            let table: toml::Table = format!("key = {}", Value::from(text)).parse().unwrap();
            assert_eq!(table["key"].as_str(), Some(text));
        }
    }
}
