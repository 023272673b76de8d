//! Reads `~/.pgpass`. See "The Password File" in the PostgreSQL manual.

/// Returns the password of the first line `host:port:database:user:password` that matches a
/// connection. `hosts` are the names by which the server is known.
pub(super) fn find(
    contents: &str,
    hosts: &[&str],
    port: u16,
    database: &str,
    user: &str,
) -> Option<String> {
    let port = port.to_string();
    let wanted: [&[&str]; 4] = [hosts, &[&port], &[database], &[user]];
    let mut entries = contents.lines().filter(|line| !line.starts_with('#'));
    entries.find_map(|line| {
        let mut rest = line;
        for values in wanted {
            let is_wildcard = rest.starts_with("*:");
            let (field, after) = split_field(rest);
            if !is_wildcard && !values.contains(&field.as_str()) {
                return None;
            }
            rest = after?;
        }
        Some(split_field(rest).0)
    })
}

/// Returns the first field without its escapes, and the text after the colon that ends it, if any.
fn split_field(text: &str) -> (String, Option<&str>) {
    let mut field = String::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            ':' => return (field, Some(characters.as_str())),
            '\\' => field.push(characters.next().unwrap_or('\\')),
            _ => field.push(character),
        }
    }
    (field, None)
}
