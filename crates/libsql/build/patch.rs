//! Applies patches to libSQL's source.
//!
//! A patch is not a diff, which would hold lines of SQLite. It begins with its reason in prose, and then a line such as
//! `Fixed in SQLite: 3.47.1` or `Fixed in SQLite: none`. Each edit then has one line that names a function or struct and a few
//! words in it, followed by our code:
//!
//! ```text
//! @ NAME before `words`                 inserts the code above the line that has the words
//! @ NAME after `words`                  inserts the code below that line
//! @ NAME replace `words`                replaces the words with the code
//! @ NAME replace `words` through `end`  replaces everything from the words through the next `end`
//! ```
//!
//! The words must occur once. If they occur three times, `` `words` 2/3 `` chooses the second. All edits refer to the
//! original source, so no patch depends on another's text. Edits that overlap are an error.

use std::ops::Range;

/// A line that begins with one of these words begins a declaration, and ends the one before.
const DECLARATION_STARTS: [&str; 6] = [
    "static ",
    "SQLITE_PRIVATE ",
    "SQLITE_API ",
    "struct ",
    "int ",
    "void ",
];

/// A function, variable or struct of the source.
struct Declaration<'a> {
    name: &'a str,
    range: Range<usize>,
}

struct Edit {
    /// The bytes of the source that `code` replaces.
    range: Range<usize>,
    code: String,
}

/// Returns the patched source. Each patch is a file's name and its text.
pub(crate) fn apply(source: &str, patches: &[(String, String)]) -> Result<String, String> {
    let declarations = declarations(source);
    let mut edits = Vec::new();
    for (file, text) in patches {
        let (reason, body) = text
            .split_once("\n@ ")
            .filter(|(reason, _)| !reason.starts_with('@'))
            .ok_or_else(|| format!("{file} needs a reason, and then at least one edit"))?;
        if !reason.contains("\nFixed in SQLite: ") {
            return Err(format!(
                "{file} needs a line \"Fixed in SQLite: \" with a release or \"none\" after its reason"
            ));
        }
        for part in body.split("\n@ ") {
            let (header, code) = part.split_once('\n').unwrap_or((part, ""));
            let edit = locate(source, &declarations, header, code.trim_end())
                .map_err(|problem| format!("{file}: \"@ {header}\" does not apply: {problem}"))?;
            edits.push((edit, file.as_str()));
        }
    }
    edits.sort_by_key(|(edit, _)| (edit.range.start, edit.range.end));

    let mut patched = String::new();
    let (mut copied, mut previous_file) = (0, "");
    for (edit, file) in edits {
        patched += source
            .get(copied..edit.range.start)
            .ok_or_else(|| format!("{previous_file} and {file} change the same text"))?;
        patched += &edit.code;
        (copied, previous_file) = (edit.range.end, file);
    }
    Ok(patched + &source[copied..])
}

fn declarations(source: &str) -> Vec<Declaration<'_>> {
    let mut found: Vec<Declaration<'_>> = Vec::new();
    let mut offset = 0;
    for line in source.split_inclusive('\n') {
        if DECLARATION_STARTS
            .iter()
            .any(|start| line.starts_with(start))
        {
            if let Some(previous) = found.last_mut() {
                previous.range.end = offset;
            }
            let head = line.split(['(', '{', '[', '=', ';']).next().unwrap_or(line);
            found.push(Declaration {
                name: head.trim_end().rsplit([' ', '*']).next().unwrap_or(head),
                range: offset..source.len(),
            });
        }
        offset += line.len();
    }
    found
}

/// Turns an edit's first line and its code into a change of bytes.
fn locate(
    source: &str,
    declarations: &[Declaration<'_>],
    header: &str,
    code: &str,
) -> Result<Edit, String> {
    const MALFORMED: &str = "the line has none of the forms that build/patch.rs lists";
    let (target, words, choice, end) = match header.trim_end().split('`').collect::<Vec<_>>()[..] {
        [target, words, choice] => (target, words, choice, None),
        [target, words, choice, end, ""] => (
            target,
            words,
            choice.strip_suffix("through ").ok_or(MALFORMED)?,
            Some(end),
        ),
        _ => return Err(MALFORMED.into()),
    };
    let (name, action) = target.trim().split_once(' ').ok_or(MALFORMED)?;
    let choice = if choice.trim().is_empty() {
        "1/1"
    } else {
        choice.trim()
    };

    // Each occurrence reaches from the words to the end of their declaration.
    let mut occurrences = Vec::new();
    for Declaration { range, .. } in declarations.iter().filter(|each| each.name == name) {
        let matches = source[range.clone()].match_indices(words);
        occurrences.extend(matches.map(|(at, _)| range.start + at..range.end));
    }
    let count = occurrences.len();
    let (_, chosen) = (1..)
        .zip(occurrences)
        .find(|(number, _)| format!("{number}/{count}") == choice)
        .ok_or_else(|| format!("the words occur {count} times in {name}"))?;

    let words_end = chosen.start + words.len();
    let past_next = |text: &str| match source[words_end..chosen.end].find(text) {
        Some(at) => Ok(words_end + at + text.len()),
        None => Err(format!("{text:?} does not follow the words in {name}")),
    };
    let insert = |at| Edit {
        range: at..at,
        code: format!("{code}\n"),
    };
    let replace = |end| Edit {
        range: chosen.start..end,
        code: code.to_owned(),
    };
    match (action, end) {
        ("before", None) => Ok(insert(
            source[..chosen.start].rfind('\n').map_or(0, |at| at + 1),
        )),
        ("after", None) => Ok(insert(past_next("\n")?)),
        ("replace", None) => Ok(replace(words_end)),
        ("replace", Some(end)) => Ok(replace(past_next(end)?)),
        _ => Err(MALFORMED.into()),
    }
}

#[cfg(test)]
mod tests {
    const SOURCE: &str =
        "static int *one(){\n  a(); b();\n  a();\n}\nstatic void two(){\n  b(); c();\n}\n";

    fn patched(edits: &str) -> Result<String, String> {
        let text = format!("A reason.\n\nFixed in SQLite: none\n\n{edits}");
        super::apply(SOURCE, &[("x.patch".into(), text)])
    }

    #[test]
    fn a_patch_must_say_which_sqlite_has_the_fix() {
        let text = "A reason.\n\n@ two after `b()`\nx();\n";
        let error = super::apply(SOURCE, &[("x.patch".into(), text.into())]).expect_err(text);
        assert!(
            error.contains("x.patch") && error.contains("Fixed in SQLite"),
            "{error}"
        );
    }

    #[test]
    fn an_edit_changes_only_the_place_that_it_names() {
        for (edit, before, after) in [
            ("@ one before `b()`\nx();\n", "  a(); b", "x();\n  a(); b"),
            ("@ two after `b()`\nx();\n\n", "c();\n", "c();\nx();\n"),
            ("@ one replace `a()` 2/2\nx()\n", "a();\n", "x();\n"),
            ("@ one replace `b()` through `a();`", "b();\n  a();", ""),
        ] {
            assert_eq!(patched(edit), Ok(SOURCE.replace(before, after)), "{edit}");
        }
    }

    #[test]
    fn a_patch_that_does_not_apply_is_an_error_that_names_its_file() {
        for (edits, problem) in [
            ("", "at least one edit"),
            ("@ one after `c()`", "occur 0 times in one"),
            ("@ one after `a()`", "occur 2 times in one"),
            ("@ one after `a()` 2/3", "occur 2 times in one"),
            ("@ one replace `b()` through `c()`", "does not follow"),
            ("@ one beside `b()`", "none of the forms"),
            (
                "@ two replace `b(); c`\n@ two replace `c()`",
                "change the same text",
            ),
        ] {
            let error = patched(edits).expect_err(edits);
            assert!(
                error.contains("x.patch") && error.contains(problem),
                "{error}"
            );
        }
    }
}
