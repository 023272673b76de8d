//! Makes the row-level security policies of the tests' PostgreSQL database apply to the races.
//!
//! The requests of a race connect as the owner of the tables, whichever role the tests use. A dump
//! of the schema has the policies, but not the roles that they name.

use super::Source;

/// Lists each table whose policies apply to the tests or to its owner, and whether they apply to
/// the tests.
const TABLES: &str = "
SELECT relnamespace::regnamespace::text || '.' || quote_ident(relname),
    pg_catalog.row_security_active(oid)::int::text
FROM pg_catalog.pg_class
WHERE relrowsecurity AND (relforcerowsecurity OR pg_catalog.row_security_active(oid)) ORDER BY 1";

/// Lists the roles that the policies name, and whether the role of the tests is a member of each.
const ROLES: &str = "
SELECT quote_ident(rolname), pg_catalog.pg_has_role(oid, 'USAGE')::int::text
FROM pg_catalog.pg_roles
WHERE oid >= 16384 AND rolname <> 'postgres'
    AND oid IN (SELECT unnest(polroles) FROM pg_catalog.pg_policy)
ORDER BY 1";

/// The row-level security that the requests of a race must obey.
#[derive(Debug, Default)]
pub(super) struct RowSecurity {
    /// The qualified name of each table, and whether its policies can hide rows from the tests.
    tables: Vec<(String, bool)>,
    /// The quoted name of each role in a policy, and whether the tests have its privileges.
    roles: Vec<(String, bool)>,
}

impl RowSecurity {
    pub(super) fn read(source: &mut dyn Source) -> Result<RowSecurity, String> {
        let mut list = |sql| -> Result<Vec<(String, bool)>, String> {
            let rows = source.query(sql)?.into_iter();
            Ok(rows.map(|row| (row[0].clone(), row[1] == "1")).collect())
        };
        let tables = list(TABLES)?;
        if tables.is_empty() {
            return Ok(RowSecurity::default());
        }
        let roles = list(ROLES)?;
        Ok(RowSecurity { tables, roles })
    }

    /// Returns whether any policy must be obeyed.
    pub(super) fn applies(&self) -> bool {
        !self.tables.is_empty()
    }

    /// Returns the tables of which the connection of the tests may not see every row.
    pub(super) fn filtered_tables(&self) -> impl Iterator<Item = &str> {
        let filtered = self.tables.iter().filter(|(_, is_filtered)| *is_filtered);
        filtered.map(|(name, _)| name.as_str())
    }

    /// Returns a dump of the schema with added statements that create the roles of its row-level
    /// security policies, and apply to the tables' owner the policies that apply to the tests. That
    /// is needed because the requests of a race connect as the owner.
    pub(super) fn apply_to(&self, dump: &str) -> String {
        let mut script = String::new();
        for (role, is_member) in &self.roles {
            script += &format!("CREATE ROLE {role};\n");
            // The dump has no privileges, but a request may assume the role with `SET ROLE`.
            for objects in ["SCHEMAS", "TABLES", "SEQUENCES"] {
                script += &format!("ALTER DEFAULT PRIVILEGES GRANT ALL ON {objects} TO {role};\n");
            }
            // The sandbox makes `postgres` a member of each new role.
            if !is_member {
                script += &format!("REVOKE {role} FROM postgres;\n");
            }
        }
        script += dump;
        for table in self.filtered_tables() {
            script += &format!("ALTER TABLE {table} FORCE ROW LEVEL SECURITY;\n");
        }
        script
    }
}
