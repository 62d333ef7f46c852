//! The top-level modules of this crate form layers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The modules that each top-level module names after `crate::`.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// Returns the source of a file or folder, without comments and unit tests. Unit tests start whole voters, so they ignore the layers.
fn source(path: &Path) -> String {
    if path
        .file_stem()
        .is_some_and(|name| name == "tests" || name == "testing")
    {
        return String::new();
    }
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        return entries
            .map(|entry| source(&entry.unwrap().path()))
            .collect();
    }
    let text = fs::read_to_string(path).unwrap();
    let code = text.lines().take_while(|line| *line != "mod tests {");
    code.filter(|line| !line.trim_start().starts_with("//"))
        .flat_map(|line| [line, "\n"])
        .collect()
}

fn imports() -> Imports {
    let mut imports = Imports::new();
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src")).unwrap() {
        let path = entry.unwrap().path();
        let module = path.file_stem().unwrap().to_str().unwrap();
        let named = imports.entry(module.to_owned()).or_default();
        for rest in source(&path).split("crate::").skip(1) {
            let name = rest
                .split(|c: char| !c.is_alphanumeric() && c != '_')
                .next();
            named.extend(name.filter(|name| *name != module).map(str::to_owned));
        }
    }
    imports
}

/// Repeatedly removes the modules that import nothing. Each remaining module is in an import cycle or depends on one.
fn cycles(mut imports: Imports) -> Imports {
    while let Some((leaf, _)) = imports.iter().find(|(_, named)| named.is_empty()) {
        let leaf = leaf.clone();
        imports.remove(&leaf);
        imports
            .values_mut()
            .for_each(|named| _ = named.remove(&leaf));
    }
    imports
}

#[test]
fn modules_import_each_other_in_one_direction() {
    let mut imports = imports();
    for (module, named) in &imports {
        for name in named {
            assert!(
                imports.contains_key(name),
                "{module} must import `crate::{name}` by its module, one per `use`"
            );
            assert_ne!(name, "voter", "{module} imports what assembles it");
        }
    }
    assert_eq!(cycles(imports.clone()), Imports::new());

    // Check that a cycle would be detected.
    let pipeline = imports.get_mut("pipeline").unwrap();
    pipeline.insert("leader".to_owned());
    assert!(cycles(imports).contains_key("pipeline"));
}
