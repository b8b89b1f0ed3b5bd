//! Tests that the crate's top-level modules form layers, which rules out import cycles between them.

use std::fs;
use std::path::Path;

/// From the bottom up. A module may import only from the layers below its own.
const LAYERS: [&[&str]; 6] = [
    &["common"],
    &["coordination"],
    &["topology"],
    &["store"],
    &["workflow"],
    &["backup", "drills", "health"],
];

/// The crate root wires the layers together, and test suites may combine them.
const EXEMPT: [&str; 4] = ["lib", "layers", "tests", "released"];

fn layer_of(module: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.contains(&module))
}

/// Returns the items of the crate root that the paths in `source` go through. `depth` is the number
/// of `super`s that lead from the file to the root.
fn root_imports(source: &str, depth: usize) -> Vec<String> {
    let mut code = String::new();
    let mut in_inline_module = false;
    for line in source.lines().filter(|l| !l.trim_start().starts_with("//")) {
        if !line.starts_with(' ') && !line.is_empty() {
            in_inline_module = line.contains("mod ") && line.ends_with('{');
        }
        let root = "super::".repeat(depth + usize::from(in_inline_module));
        code += &line.replace(&root, "crate::");
    }
    let first_segment = |path: &str| {
        let chars = path.trim_start().chars();
        chars
            .take_while(|c| c.is_alphanumeric() || "_*".contains(*c))
            .collect::<String>()
    };
    let mut imports = Vec::new();
    for path in code.split("crate::").skip(1) {
        imports.push(first_segment(path));
        let mut nesting = 0;
        for (at, c) in path.char_indices() {
            nesting += i32::from(c == '{') - i32::from(c == '}');
            match (nesting, c) {
                (0, _) => break,
                (1, '{' | ',') => imports.push(first_segment(&path[at + 1..])),
                _ => {}
            }
        }
    }
    imports.retain(|name| !name.is_empty());
    imports
}

fn upward_imports(dir: &Path, parents: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        if EXEMPT.contains(&name) {
            continue;
        }
        let module = [parents, &[name]].concat();
        if path.is_dir() {
            found.extend(upward_imports(&path, &module));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let own = layer_of(module[0]).unwrap_or_else(|| panic!("add {} to LAYERS", module[0]));
            for import in root_imports(&fs::read_to_string(&path).unwrap(), module.len()) {
                if import != module[0] && layer_of(&import).is_none_or(|layer| layer >= own) {
                    found.push(format!("{} imports {import}", module.join("::")));
                }
            }
        }
    }
    found
}

#[test]
fn modules_import_only_from_lower_layers() {
    let found = upward_imports(Path::new(env!("CARGO_MANIFEST_DIR")), &[]);
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn finds_imports_in_groups_and_relative_paths() {
    let source = "\
// crate::comment
use crate::{
    a::{nested, other},
    b,
};
use super::sibling;
mod tests {
    use super::super::sibling;

    use super::super::super::c;
}
use super::super::{d, e::Item};
const F: u8 = crate::f::VALUE;";
    assert_eq!(root_imports(source, 2), ["a", "b", "c", "d", "e", "f"]);
}
