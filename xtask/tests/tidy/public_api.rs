//! Keeps the lists of the exports of `rowlock` and `rowlock-embedded` in golden files, so that every
//! change to a public API shows up in review. `UPDATE_EXPECT=1` rewrites the files.

use std::path::Path;

use syn::{Item, UseTree, Visibility};

use crate::{read, root};

#[test]
fn exports_match_the_golden_files() {
    for (package, name) in [
        ("packages/rowlock", "rowlock"),
        ("packages/embedded", "rowlock_embedded"),
    ] {
        let directory = Path::new(package).join("src");
        let items = parse(&directory.join("lib.rs"));
        let mut exports = Vec::new();
        collect(&items, &directory, name, &mut exports);
        exports.sort();
        let golden = root().join(package).join("public-api.txt");
        expect_test::expect_file![golden].assert_eq(&(exports.join("\n") + "\n"));
    }
}

fn parse(file: &Path) -> Vec<Item> {
    syn::parse_file(&read(file)).expect("valid Rust").items
}

/// Appends the paths of the public items of `module`, whose submodules are in `directory`.
fn collect(items: &[Item], directory: &Path, module: &str, exports: &mut Vec<String>) {
    for item in items {
        let (visibility, names) = match item {
            Item::Use(item) => (&item.vis, imported_names(&item.tree)),
            Item::Const(item) => (&item.vis, vec![item.ident.to_string()]),
            Item::Enum(item) => (&item.vis, vec![item.ident.to_string()]),
            Item::Fn(item) => (&item.vis, vec![item.sig.ident.to_string()]),
            Item::Struct(item) => (&item.vis, vec![item.ident.to_string()]),
            Item::Trait(item) => (&item.vis, vec![item.ident.to_string()]),
            Item::Type(item) => (&item.vis, vec![item.ident.to_string()]),
            Item::Mod(item) if is_public(&item.vis) && item.ident != "internals" => {
                let directory = directory.join(item.ident.to_string());
                let module = format!("{module}::{}", item.ident);
                let items = match &item.content {
                    Some((_, items)) => items,
                    None if root().join(&directory).is_dir() => &parse(&directory.join("mod.rs")),
                    None => &parse(&directory.with_extension("rs")),
                };
                collect(items, &directory, &module, exports);
                continue;
            }
            _ => continue,
        };
        if is_public(visibility) {
            exports.extend(names.iter().map(|name| format!("{module}::{name}")));
        }
    }
}

fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

fn imported_names(tree: &UseTree) -> Vec<String> {
    match tree {
        UseTree::Path(path) => imported_names(&path.tree),
        UseTree::Name(name) => vec![name.ident.to_string()],
        UseTree::Rename(rename) => vec![rename.rename.to_string()],
        UseTree::Group(group) => group.items.iter().flat_map(imported_names).collect(),
        UseTree::Glob(_) => panic!("exports must be listed by name"),
    }
}
